"""The `lessor` command: the code that all commands share. The commands themselves are in `commands/`.

A command imports only what it needs, because cron jobs and health checks start it all the time, and `make cost` counts
those imports. The base install lacks the server's packages, so import those with `lazy`, and call
`require_server` from `errors.py` before their first use.

The path of one command
-----------------------

1. `main.py` is the entry point. It defers the heavy imports, and `process.py` normalizes what the process has
   inherited, such as closed streams and blocked signals.
2. `app.py` imports the module of the chosen command, which registers its options and the function to run.
3. `parser.py` takes each option from the command line, the environment or the configuration file (`config.py`, with
   `config_paths.py` for the paths in it). `suggestions.py` corrects typos, and `variables.py` warns about environment
   variables that have no effect. `namespace.py` refuses a namespace that was garbled or cut off.
4. The command runs. Most connect through `connection.py`, and return one of the codes in `exit_codes.py`.
5. If the command raises one of lessor's errors, `errors.py` words its cause and remedy.

Arguments and help
------------------

- `options.py` has the options that several commands share, and the types that parse their values.
- `names.py` parses and prints a lock's name, and `name_hints.py` points out one that was miscopied from a listing.
- `overview.py` is the text of `lessor --help`. It takes each command's line from `help_lines.py`, which `make format`
  generates, so that it need not import the commands.
- `command_tree.py` extracts the commands and their options from the parser, for shell completion and manual pages.

Output
------

- `output.py` prints JSON, listings, durations and prompts, and `tables.py` fits tables to the terminal.
- `claims.py` groups and formats the holders and waiters of a path, and `work.py` the spreads, jobs and rate limits.
- `blocks.py` explains why an unused name is blocked, and `markers.py` describes the marks that record a job's runs.
- `polling.py` waits for a change of the cluster to complete, and reports its progress.
- `removals.py` reports the outcome of a command that removes something by name.

Long-running commands
---------------------

- `log.py` sets up logging, and `streams.py` keeps a stalled reader of the log from blocking a node.
- `health_file.py` touches a file for the image's health check.
- `allocator.py` and `collector.py` tune the memory allocator and the garbage collector.
- `tempdir.py` has temporary directories that are removed even if a signal ends the command.

To add a command, give it a module in `commands/`, and list it in `COMMAND_MODULES` (`app.py`) and `GROUPS`
(`overview.py`). If it changes nothing, add it to `READ_ONLY_COMMANDS` too. Then run `make format`.
"""
