#!/bin/sh
# test_slice.sh PYTHON lowest|pinned|newest: runs the demo and the tests that depend most on libraries and on the interpreter, in an
# environment of its own. `lowest` installs each dependency of the package at the lowest version that pyproject.toml allows,
# and `newest` at its newest release, whatever the upper bound.
set -eu
cd "$(dirname "$0")/.."
python=$1
versions=$2
home=.tools/slice-$versions
uv=.tools/bin/uv

"$uv" venv --quiet --clear --python "$python" "$home"
if [ "$versions" = lowest ]; then
    "$uv" pip compile --quiet --python "$home" --resolution lowest-direct --no-deps pyproject.toml >"$home/versions.txt"
    grep -E '^(pytest|respx|hypothesis)' constraints.txt >>"$home/versions.txt"
elif [ "$versions" = newest ]; then
    "$uv" pip compile --quiet --python "$home" --no-deps pyproject.toml | sed 's/==/>=/' >"$home/versions.txt"
else
    cp constraints.txt "$home/versions.txt"
fi
"$uv" pip install --quiet --python "$home" --overrides "$home/versions.txt" --editable . --group pytest

"$home/bin/python" -m pytest -q -n 4 --dist worksteal --tier quick --tier slow \
    tests/recipes/test_uses.py tests/recipes/test_fingerprints.py tests/recipes/test_unrepeatable.py \
    tests/common tests/kv/disk/test_disk_store.py tests/recipes/test_classes.py tests/service/test_sync.py tests/transport/test_tls.py \
    tests/management/test_conformance.py tests/management/test_framing.py tests/management/test_kv_routes.py tests/management/test_large_replies.py \
    tests/recipes/test_connections.py tests/raftctl/credentials/test_cert.py tests/raftctl/config/test_config_editing.py \
    tests/raftctl/client/etcd/test_etcd_channel.py tests/raftctl/client/test_http.py tests/raftctl/runbook/builtin/test_rejoin.py tests/raftctl/client/test_tls.py \
    tests/raftctl/actions/test_triggers.py tests/recipes/test_deploying.py tests/recipes/test_state_versions.py tests/recipes/test_undeclared.py
"$home/bin/python" scripts/demo.py
