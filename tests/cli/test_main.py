"""Behaviour common to all commands: error messages, exit codes, Ctrl-C, unwritable output, a missing extra."""

import os
import signal
import subprocess
import sys
from argparse import Namespace
from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.cli.app import COMMAND_MODULES, build_parser, exit_code_for
from lessor.cli.command_tree import build_command_tree
from lessor.cli.errors import explain_error
from lessor.client.errors import AcquireTimeout, ServiceBusy, Unavailable
from lessor.core.errors import BadRequest, Corrupt, ForeignDatabase
from lessor.transport.ports import AddressInUse

from ..support.platforms import needs_linux
from ..support.tiers import mostly_deep, mostly_slow
from .commands import DEAD_ENDPOINT, UNKNOWN_HOST, Run, finish, lessor_process, read_until, run_process


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (BadRequest("x"), exit_codes.USAGE),
        (AcquireTimeout("x"), exit_codes.NOT_ACQUIRED),
        (AcquireTimeout("x", indefinite=True), exit_codes.UNAVAILABLE),
        (Unavailable("x", indefinite=False), exit_codes.UNAVAILABLE),
        (ServiceBusy("x"), exit_codes.UNAVAILABLE),
        (Corrupt("x"), exit_codes.FAILED),
    ],
)
def test_each_kind_of_error_has_its_exit_code(error: Exception, code: int) -> None:
    assert exit_code_for(error) == code


def test_an_indefinite_error_says_that_the_request_may_have_taken_effect() -> None:
    """P9: the caller learns whether the request may have had an effect."""
    assert "may have taken effect" in explain_error(Unavailable("x", indefinite=True), Namespace())
    assert "may have taken effect" not in explain_error(Unavailable("x", indefinite=False), Namespace())


@pytest.mark.parametrize("command", [("ls",), ("show", "x")])
def test_unresponsive_service_gives_one_line_and_exit_code_121(command: tuple[str, ...], run: Run) -> None:
    result = run(*command, "--endpoints", DEAD_ENDPOINT, "--request-timeout", "200ms")
    assert (result.code, result.out) == (exit_codes.UNAVAILABLE, "")
    assert result.err.startswith(f"lessor {command[0]}: the service is unavailable: ")
    assert result.err.count("\n") == 1


UNKNOWN = f"tcp://{UNKNOWN_HOST}:7411"
UNRESOLVED = f"the host name '{UNKNOWN_HOST}' cannot be resolved"


@pytest.mark.deep
@pytest.mark.parametrize("command", [("ls", "--request-timeout", "200ms"), ("status", "--request-timeout", "200ms")])
def test_an_unresolvable_host_name_is_reported(command: tuple[str, ...], run: Run) -> None:
    result = run(*command, "--endpoints", f"{UNKNOWN},{DEAD_ENDPOINT}")
    assert result.code in (exit_codes.UNAVAILABLE, exit_codes.FAILED)
    assert (result.out + result.err).count(UNRESOLVED) == 1
    assert "resolved" not in str(run(*command, "--endpoints", DEAD_ENDPOINT))


@pytest.mark.progress_messages
@pytest.mark.deep
@pytest.mark.parametrize("command", [("watch",), ("lock", "x")])
def test_an_unresolvable_host_name_is_reported_while_waiting(command: tuple[str, ...]) -> None:
    rest = ("--", "true") if command[0] == "lock" else ()
    process = lessor_process(*command, "--endpoints", UNKNOWN, *rest)
    assert f"; {UNRESOLVED}" in read_until(process, "resolved")
    process.terminate()
    finish(process)


@pytest.mark.deep
def test_a_node_reports_that_its_own_host_name_is_unresolvable(tmp_path: Path) -> None:
    node = ("serve", "--node-id", "1", "--data", str(tmp_path / "data"))
    result = run_process(*node, "--cluster", f"1={UNKNOWN}")
    assert result.code == exit_codes.FAILED
    assert f"lessor serve: {UNRESOLVED}; set --bind to the address to listen on\n" == result.err
    assert UNRESOLVED in run_process(*node, "--cluster", f"1={DEAD_ENDPOINT}", "--bind", UNKNOWN_HOST).err


@pytest.mark.deep
@pytest.mark.parametrize("bind", ["", "192.0.2.1"])
def test_a_node_reports_that_its_address_belongs_to_another_machine(bind: str, tmp_path: Path) -> None:
    """192.0.2.0/24 is reserved for documentation (RFC 5737), so it is never a local address."""
    own = "tcp://127.0.0.1:7411" if bind else "tcp://192.0.2.1:7411"
    node = ("serve", "--node-id", "1", "--data", str(tmp_path / "data"), "--cluster", f"1={own}")
    result = run_process(*node, *(["--bind", bind] if bind else []))
    assert result.code == exit_codes.FAILED, "the address may appear later, so a supervisor must restart the node"
    remedy = "bring up its interface, or set the listen address with --bind"
    assert result.err == f"lessor serve: 192.0.2.1 is not an address of this machine; {remedy}\n"


@pytest.mark.slow
@pytest.mark.parametrize("command", mostly_deep(mostly_slow(["demo", "bench", "serve"])))
def test_commands_that_need_the_server_report_how_to_install_it(command: str, tmp_path: Path) -> None:
    # Importing `lessor.actors` again in this process would leave later tests with two copies of it.
    program = "import sys; sys.modules['pykka'] = None; from lessor.cli.main import main; sys.exit(main())"
    arguments = ("--node-id", "1", "--cluster", "1=tcp://127.0.0.1:7411", "--data", "x") if command == "serve" else ()
    result = subprocess.run(
        [sys.executable, "-c", program, command, *arguments], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert (result.returncode, result.stdout) == (exit_codes.USAGE, "")
    assert 'pip install ".[server]"' in result.stderr
    assert "pykka" in result.stderr


@pytest.mark.deep
def test_python_m_lessor_runs_the_command() -> None:
    assert run_process("--version").out == f"lessor {lessor.__version__}\n"


@pytest.mark.slow
def test_a_closed_output_pipe_ends_the_command_quietly(service: str) -> None:
    read_end, write_end = os.pipe()
    os.close(read_end)
    result = finish(lessor_process("ls", "--json", "--endpoints", service, stdout=write_end))
    os.close(write_end)
    assert (result.code, result.err) == (exit_codes.BROKEN_PIPE, "")


@pytest.mark.deep
@pytest.mark.parametrize("command", ["ls", "status --json", "--help"])
@pytest.mark.parametrize("redirected", [pytest.param(">/dev/full", marks=needs_linux("/dev/full")), ">&-"])
def test_unwritable_output_gives_one_line_and_exit_code_74(command: str, redirected: str, service: str) -> None:
    line = f'unset PYTHONUNBUFFERED; exec "$0" -m lessor {command} {redirected}'
    with lessor.connect(service) as holder, holder.acquire("x"):
        environment = os.environ | {"LESSOR_ENDPOINTS": service}
        result = subprocess.run(
            ["/bin/sh", "-c", line, sys.executable], env=environment, stderr=subprocess.PIPE, text=True, check=False
        )
    assert result.returncode == exit_codes.OUTPUT_ERROR
    errors = result.stderr
    assert errors.startswith("lessor: cannot write to stdout: ")
    assert errors.count("\n") == 1


PRINT_ENTRY_IMPORTS = """
import sys
before = set(sys.modules)
import lessor.cli.main
print(*sorted(set(sys.modules) - before - set(sys.builtin_module_names)))
"""


def test_the_entry_point_handles_ctrl_c_before_it_loads_modules() -> None:
    result = subprocess.run([sys.executable, "-c", PRINT_ENTRY_IMPORTS], capture_output=True, text=True, check=True)
    assert result.stdout.split() == ["lessor", "lessor.cli", "lessor.cli.main"]


PRINT_COMMAND_IMPORTS = """
import sys
from lessor.cli.main import main
assert main() == 0
print(*sys.modules)
"""


@pytest.mark.slow
def test_a_health_check_loads_no_other_command(service: str) -> None:
    command = [sys.executable, "-c", PRINT_COMMAND_IMPORTS, "ping", "--endpoints", service]
    loaded = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()
    assert {name for name, module in COMMAND_MODULES.items() if f"lessor.cli.commands.{module}" in loaded} == {
        "ping",
    }


@pytest.mark.slow
def test_each_command_is_the_same_when_it_is_loaded_alone() -> None:
    def help_texts(only: str = "") -> dict[str, str]:
        return {
            command.full_name: command.parser.format_help()
            for command in build_command_tree(build_parser(only)).subcommands
        }

    assert {name: help_texts(name)[name] for name in COMMAND_MODULES} == help_texts()


@pytest.mark.parametrize(
    "loaded", mostly_slow(["lessor.cli.main", "zmq", "lessor.core.wire.commands", "lessor.cli.names"])
)
def test_ctrl_c_ends_a_command_quietly_however_early_it_comes(loaded: str) -> None:
    """`-X importtime` logs each import to stderr. `watch` runs until it is interrupted."""
    arguments = ("watch", "--endpoints", DEAD_ENDPOINT)
    process = lessor_process(*arguments, options=("-X", "importtime"))
    read_until(process, f" {loaded}\n")
    process.send_signal(signal.SIGINT)
    result = finish(process)
    assert result.code == exit_codes.INTERRUPTED
    assert [line for line in result.err.splitlines() if not line.startswith(("import time:", "lessor watch: "))] == []


@pytest.mark.deep
def test_the_installed_command_runs() -> None:
    script = Path(sys.executable).parent / "lessor"
    result = subprocess.run([script, "--version"], capture_output=True, text=True, check=False)
    assert result.stdout.startswith("lessor ")


@pytest.mark.deep
def test_every_public_name_can_be_imported_although_loading_is_lazy() -> None:
    result = subprocess.run([sys.executable, "-c", "from lessor import *; connect"], capture_output=True, check=False)
    assert result.returncode == 0, result.stderr
    assert {name for name in lessor.__all__ if getattr(lessor, name, None) is not None} == set(lessor.__all__)
    assert set(dir(lessor)) == {*lessor.__all__, "Embedded", "__version__"}
    with pytest.raises(AttributeError, match="no attribute 'nonsense'"):
        lessor.nonsense  # type: ignore[attr-defined]  # noqa: B018


def test_errors_of_an_embedded_node_are_public() -> None:
    assert issubclass(lessor.StorageFailed, lessor.LessorError)
    assert lessor.ForeignDatabase is ForeignDatabase
    assert lessor.AddressInUse is AddressInUse


INTERRUPTED_IN_GENERATED_CODE = """
import sys
from lessor.cli import app, main
app.main = lambda on_loaded: exec("raise KeyboardInterrupt")
sys.exit(main.main())
"""


@pytest.mark.slow
def test_ctrl_c_inside_generated_code_gives_the_same_exit_code(tmp_path: Path) -> None:
    """Dataclasses and codecs are generated with `exec` on first use, so Ctrl-C can arrive there."""
    (tmp_path / "interrupted.py").write_text(INTERRUPTED_IN_GENERATED_CODE)
    result = subprocess.run([sys.executable, "-m", "interrupted"], cwd=tmp_path, check=False)
    assert result.returncode == exit_codes.INTERRUPTED
