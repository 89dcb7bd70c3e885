"""For each line of JSON, prints what Jedi infers for that code, and what it offers after a dot."""

import json
import sys

import jedi

directory, source = sys.argv[1:]
jedi.settings.cache_directory = directory
project = jedi.Project(directory, sys_path=[source, *sys.path])
environment = jedi.InterpreterEnvironment()
assert jedi.Script("str().", project=project, environment=environment).complete()
print("ready", flush=True)

for code in map(json.loads, sys.stdin):
    inferred = jedi.Script(code, project=project, environment=environment).infer()
    offered = jedi.Script(f"{code}.", project=project, environment=environment).complete()
    print(json.dumps([[each.full_name for each in inferred], [each.name for each in offered]]), flush=True)
