"""One module or package for each `lessor` command."""
