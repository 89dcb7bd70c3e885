"""The completion scripts of bash, zsh and fish, written from the tree of commands."""

import re
from collections.abc import Iterable
from typing import Final

from ...command_tree import Command, Option

# --- bash ------------------------------------------------------------------------------------------------------------

BASH: Final = """\
# Completes the arguments of lessor in bash. `lessor completion bash` prints this.
_lessor() {
    local word=${COMP_WORDS[COMP_CWORD]} before=${COMP_WORDS[COMP_CWORD - 1]} command=${COMP_WORDS[1]} words= i
    COMPREPLY=()
    ((COMP_CWORD == 1)) && command=
    case $command in
    @GROUPS@) ((COMP_CWORD > 2)) && command+=" ${COMP_WORDS[2]}" ;;
    esac
    for ((i = 2; i < COMP_CWORD; i++)); do
        [[ ${COMP_WORDS[i]} == -- ]] || continue
        case $command in
        @RUNNERS@)
            # What follows is another command, or a NAME that starts with a dash and then `--`.
            [[ ${COMP_WORDS[i + 1]} == -* ]] && continue
            _lessor_other $((i + 1))
            ;;
        esac
        return
    done
    if [[ $word == = ]]; then # bash splits --option=value into three words
        word=
    elif [[ $before == = ]]; then
        before=${COMP_WORDS[COMP_CWORD - 2]}
    fi
    case $command in
@COMMANDS@
    esac
    COMPREPLY=($(compgen -W "$words" -- "$word"))
}

# Completes another command, whose name is the word $1.
_lessor_other() {
    if declare -F _comp_command_offset >/dev/null; then
        _comp_command_offset "$1"
    elif declare -F _command_offset >/dev/null; then
        _command_offset "$1"
    elif ((COMP_CWORD == $1)); then
        COMPREPLY=($(compgen -c -- "${COMP_WORDS[COMP_CWORD]}"))
    fi
    ((${#COMPREPLY[@]})) || _lessor_files
}

# Leaves the word to readline, which completes files.
_lessor_files() {
    compopt -o default 2>/dev/null || COMPREPLY=($(compgen -f -- "${COMP_WORDS[COMP_CWORD]}"))
}

complete -F _lessor lessor
"""


def bash_script(top: Command) -> str:
    """Return the script for bash."""
    return _filled(BASH, top, "|", "\n".join(_bash_case(command) for command in top.walk()))


def _bash_case(command: Command) -> str:
    """Return the words that can follow a command, by the word before."""
    name = f"'{command.words}'"
    words = " ".join([*[each.last_word for each in command.below], *_flags(command.options)])
    cases = [f"{'|'.join(option.flags)}) words='{' '.join(option.choices)}' ;;" for option in _with_choices(command)]
    paths = _flags(option for option in command.options if option.takes_path)
    others = _flags(option for option in _with_value(command) if not option.choices and not option.takes_path)
    if paths:
        cases.append(f"{'|'.join(paths)}) _lessor_files; return ;;")
    if others:
        cases.append(f"{'|'.join(others)}) return ;;")
    if not cases:
        return f"    {name}) words='{words}' ;;"
    lines = "".join(f"        {case}\n" for case in [*cases, f"*) words='{words}' ;;"])
    return f"    {name})\n        case $before in\n{lines}        esac\n        ;;"


# --- zsh -------------------------------------------------------------------------------------------------------------

ZSH: Final = """\
#compdef lessor
# Completes the arguments of lessor in zsh. `lessor completion zsh` prints this.
_lessor() {
    local command=${words[2]} place=2 i
    local -a found
    ((CURRENT == 2)) && command=
    case $command in
    (@GROUPS@) ((CURRENT > 3)) && command+=" ${words[3]}" place=3 ;;
    esac
    for ((i = 3; i < CURRENT; i++)); do
        [[ ${words[i]} == -- ]] || continue
        case $command in
        (@RUNNERS@)
            # What follows is another command, or a NAME that starts with a dash and then `--`.
            [[ ${words[i + 1]} == -* ]] && continue
            shift $i words
            ((CURRENT -= i))
            _normal
            ;;
        esac
        return
    done
    if [[ -n $command ]]; then
        shift $((place - 1)) words
        ((CURRENT -= place - 1))
    fi
    case $command in
@COMMANDS@
    esac
}

# Loaded from $fpath, this file is the body of the function; otherwise it defines the function.
if [[ ${funcstack[1]} == _lessor ]]; then
    _lessor "$@"
else
    compdef _lessor lessor
fi
"""


def zsh_script(top: Command) -> str:
    """Return the script for zsh."""
    return _filled(ZSH, top, "|", "\n".join(_zsh_case(command) for command in top.walk()))


def _zsh_case(command: Command) -> str:
    if command.below:
        found = " ".join(_quoted(f"{each.last_word}:{each.help}") for each in command.below)
        flags = " ".join(_quoted(f"{flag}:{option.help}") for option in command.options for flag in option.flags)
        offer = "_describe -t commands command found"
        return (
            f"    ('{command.words}')\n        found=({found})\n        {offer}\n"
            f"        found=({flags})\n        _describe -t options option found -o\n        ;;"
        )
    arguments = [*(spec for option in command.options for spec in _zsh_specs(option))]
    if command.names:
        arguments.append(_quoted(f"*:{' or '.join(command.names)}:()"))
    joined = " \\\n            ".join(arguments)
    return f"    ('{command.words}')\n        _arguments \\\n            {joined}\n        ;;"


def _zsh_specs(option: Option) -> list[str]:
    """Return what `_arguments` wants to know about an option."""
    text = re.sub(r"([\[\]:\\])", r"\\\1", option.help)
    action = f"({' '.join(option.choices)})" if option.choices else "_files" if option.takes_path else " "
    value = f":{option.value}:{action}" if option.value else ""
    others = f"({' '.join(option.flags)})"
    return [_quoted(f"{others}{flag}[{text}]{value}") for flag in option.flags]


# --- fish ------------------------------------------------------------------------------------------------------------

FISH: Final = """\
# Completes the arguments of lessor in fish. `lessor completion fish` prints this.

# Whether the words after `lessor` start with these, and no `--` has come yet.
function __lessor_in
    set -l given (commandline -opc)[2..]
    contains -- -- $given; and return 1
    set -l last (count (string split ' ' -- $argv[1]))
    test "$given[1..$last]" = "$argv[1]"
end

# Whether the words after `lessor` are exactly these.
function __lessor_after
    set -l given (commandline -opc)[2..]
    test "$given" = "$argv[1]"
end

# Completes the command that `lessor $argv[1]` runs.
function __lessor_other
    set -l given (commandline -opc)[2..]
    test "$given[1]" = "$argv[1]"; or return
    set -l place (contains -i -- -- $given); or return
    # A NAME that starts with a dash can follow, and then another `--`.
    if string match -q -- '-*' $given[(math $place + 1)]
        set place (math $place + 2)
        test "$given[$place]" = --; or return
    end
    set -l command (string escape -- $given[(math $place + 1)..]) (commandline -ct)
    complete -C "$command"
end

complete -c lessor -f
@COMMANDS@
"""


def fish_script(top: Command) -> str:
    """Return the script for fish."""
    return _filled(FISH, top, " ", "\n".join(line for command in top.walk() for line in _fish_lines(command)))


def _fish_lines(command: Command) -> list[str]:
    exactly, inside = (
        f"complete -c lessor -n \"{test} '{command.words}'\"" for test in ("__lessor_after", "__lessor_in")
    )
    lines = [f"{exactly} -a {each.last_word} -d {_fish_quoted(each.help)}" for each in command.below]
    for option in command.options:
        flags = " ".join(f"-{'l' if flag.startswith('--') else 's'} {flag.lstrip('-')}" for flag in option.flags)
        choices = f" -a '{' '.join(option.choices)}'" if option.choices else ""
        value = " -r -F" if option.takes_path else f" -x{choices}" if option.value else ""
        lines.append(f"{exactly if command.below else inside} {flags}{value} -d {_fish_quoted(option.help)}")
    if command.parser.runs_command:
        lines.append(f"complete -c lessor -a '(__lessor_other {command.words})'")
    return lines


def _fish_quoted(text: str) -> str:
    return "'" + text.replace("\\", "\\\\").replace("'", "\\'") + "'"


# --- all -------------------------------------------------------------------------------------------------------------


def _filled(script: str, top: Command, bar: str, commands: str) -> str:
    groups = bar.join(command.words for command in top.below if command.below)
    runners = bar.join(command.words for command in top.walk() if command.parser.runs_command)
    return script.replace("@GROUPS@", groups).replace("@RUNNERS@", runners).replace("@COMMANDS@", commands)


def _quoted(text: str) -> str:
    """Return the text as one word of a POSIX shell."""
    return "'" + text.replace("'", "'\\''") + "'"


def _flags(options: Iterable[Option]) -> list[str]:
    return [flag for option in options for flag in option.flags]


def _with_value(command: Command) -> list[Option]:
    return [option for option in command.options if option.value]


def _with_choices(command: Command) -> list[Option]:
    return [option for option in command.options if option.choices]
