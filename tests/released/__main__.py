"""Records the names, examples and pickles of the release that is being made: `python -m tests.released`."""

from lessor.core.release import __version__

from ..support.environment import remove_product_variables
from . import examples, names, pickles

remove_product_variables()
# Earlier lines stay, so that recording cannot hide a removal.
lines = {*names.read_record(), *names.list_python_names(), *names.list_cli_names(), *names.list_service_names()}
names.RECORD.write_text("".join(f"{line}\n" for line in sorted(lines)), encoding="utf-8")
examples.write_record(__version__)
pickles.write_record(__version__)
