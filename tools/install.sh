#!/bin/sh
# Installs packages for the Makefile: with uv, which is several times as fast, or with pip where uv fails.
#
#   PYTHON=python3 CONSTRAINTS=constraints.txt sh tools/install.sh ENVIRONMENT ARGUMENT...
#
# Both installers must understand the arguments. If CONSTRAINTS is empty, they install the newest allowed versions.
set -eu
environment=$1 bin=$1/bin
shift

# After an interrupt, half of a package can pass for all of it. Trust none until that same install has finished.
interrupted=
for marker in "$environment"/.installing-*; do
  if [ -e "$marker" ]; then
    interrupted=1
    rm -f "$bin/uv" "$bin/pip3"
  fi
done
marker=$environment/.installing-$(printf %s "$*" | cksum | cut -d ' ' -f 1)
touch "$marker"

# A new environment has no pip, so borrow the interpreter's. Some distributions ship only pip, and others only ensurepip.
pip_install() {
  set -- --disable-pip-version-check install -qq --no-compile ${interrupted:+--ignore-installed} "$@"
  if [ -e "$bin/pip3" ]; then
    "$bin/python" -m pip "$@"
  elif "$PYTHON" -c 'import pip, sys; sys.exit(int(pip.__version__.split(".")[0]) < 23)' 2>/dev/null; then # for --python
    "$PYTHON" -m pip --python "$bin/python" "$@"
  elif "$bin/python" -m ensurepip >/dev/null; then
    "$bin/python" -m pip "$@"
  else
    echo "$PYTHON has neither a recent pip nor ensurepip; on Debian and Ubuntu, install python3-venv" >&2
    exit 1
  fi
}

if [ -n "$CONSTRAINTS" ]; then
  versions=--constraint=$CONSTRAINTS
  set -- "$versions" --build-constraint "$CONSTRAINTS" "$@"
else
  versions=--upgrade
  set -- "$versions" "$@"
fi

# Building uv from source would take far longer than it saves.
if [ -x "$bin/uv" ] || pip_install "$versions" --only-binary uv uv pip; then
  "$bin/uv" pip install --quiet --python "$bin/python" ${interrupted:+--reinstall} "$@" && rm "$marker" && exit
fi

echo 'uv is unavailable or failed, as it does behind a mirror that only pip knows; installing with pip instead' >&2
pip_install "$versions" pip # the one that comes with Python may not know dependency groups
pip_install "$@"
rm "$marker"
