"""`lessor completion`: prints a shell completion script."""

import argparse
from typing import Final

from ... import exit_codes
from ...command_tree import build_command_tree
from ...options import add_group
from ...parser import Commands, Parser
from .scripts import bash_script, fish_script, zsh_script

SCRIPTS: Final = {"bash": bash_script, "zsh": zsh_script, "fish": fish_script}

INSTALL_NOTES: Final = {
    "bash": """
If the bash-completion package is installed, as on most systems, load the script on demand with:

  mkdir -p ~/.local/share/bash-completion/completions
  echo 'source <(lessor completion bash)' > ~/.local/share/bash-completion/completions/lessor

Otherwise, add the quoted line to ~/.bashrc.
""",
    "zsh": """
Add this line to ~/.zshrc, after the call to `compinit`:

  source <(lessor completion zsh)
""",
    "fish": """
Load the script on demand with:

  echo 'lessor completion fish | source' > ~/.config/fish/completions/lessor.fish
""",
}

SUMMARY = "Print a shell completion script for commands, options and the COMMAND argument of `lessor lock`."
EXAMPLES = """
lessor completion bash             print the bash script; add --help for installation instructions
"""


def register(commands: Commands[Parser]) -> None:
    group = add_group(commands, "completion", "print a shell completion script", SUMMARY, EXAMPLES)
    for shell, instructions in INSTALL_NOTES.items():
        parser = group.add_parser(
            shell,
            help=f"print the {shell} completion script",
            summary=f"Print the {shell} completion script for `lessor`.",
            notes=f"{instructions}\nThis keeps the completions in sync with the installed version.",
            examples=f"lessor completion {shell}",
            codes="0 2 74",
        )
        parser.set_defaults(run=run, parser=parser, shell=shell)


def run(options: argparse.Namespace) -> int:
    print(SCRIPTS[options.shell](build_command_tree(options.build_parser())), end="")
    return exit_codes.OK
