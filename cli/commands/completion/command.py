"""`lessor completion`: prints a script by which a shell completes the arguments of `lessor`."""

import argparse
from typing import Final

from ... import exit_codes
from ...command_tree import tree_of
from ...options import add_group
from ...parser import Commands, Parser
from .scripts import bash_script, fish_script, zsh_script

SCRIPTS: Final = {"bash": bash_script, "zsh": zsh_script, "fish": fish_script}

INSTALLATION: Final = {
    "bash": """
With the package bash-completion, which most systems have, this file loads the script when you first press Tab:

  mkdir -p ~/.local/share/bash-completion/completions
  echo 'source <(lessor completion bash)' > ~/.local/share/bash-completion/completions/lessor

Without it, put the line in quotes into ~/.bashrc.
""",
    "zsh": """
Put this line into ~/.zshrc, after the one with `compinit`:

  source <(lessor completion zsh)
""",
    "fish": """
This file loads the script when you first press Tab:

  echo 'lessor completion fish | source' > ~/.config/fish/completions/lessor.fish
""",
}

SUMMARY = "Print a script by which a shell completes commands, options and the COMMAND of `lessor lock`."
EXAMPLES = """
lessor completion bash             print the script for bash; --help says how to install it
"""


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    group = add_group(commands, "completion", "complete arguments in your shell", SUMMARY, EXAMPLES)
    for shell, installation in INSTALLATION.items():
        parser = group.add_parser(
            shell,
            help=f"print the script for {shell}",
            summary=f"Print a script by which {shell} completes the arguments of `lessor`.",
            notes=f"{installation}\nSo the shell always knows the commands of the installed version.",
            examples=f"lessor completion {shell}",
            codes="0 2 74",
        )
        parser.set_defaults(run=run, parser=parser, shell=shell)


def run(options: argparse.Namespace) -> int:
    """Print the script."""
    print(SCRIPTS[options.shell](tree_of(options.build_parser())), end="")
    return exit_codes.OK
