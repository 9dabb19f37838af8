#!/bin/sh
# Makes .bench/venv, in which everything is measured: our packages, the peers from PyPI, what draws the plots. Its Python is that of
# .tools, unless BENCH_PYTHON names another one. Installs etcd, ZooKeeper, strace, wrk and h2load from
# Debian where that is possible, and makes the compiled build where there is a C compiler. Nothing outside this directory is touched, except Debian packages (as root only).
set -u
cd "$(dirname "$0")/.." || exit 1

missing=""
[ -e /usr/share/java/zookeeper.jar ] || missing="$missing zookeeper"
for pair in strace:strace wrk:wrk h2load:nghttp2-client etcd:etcd-server etcdctl:etcd-client; do
    command -v "${pair%%:*}" >/dev/null 2>&1 || missing="$missing ${pair#*:}"
done
if [ -n "$missing" ]; then
    if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
        echo "installing$missing …"
        # shellcheck disable=SC2086  # a list of names
        apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq $missing >/dev/null
    else
        echo "missing:$missing (Debian: sudo apt-get install$missing); the rows that need them are left out" >&2
    fi
fi

python="${BENCH_PYTHON:-.tools/bin/python}"
home="$("$python" -c 'import sys; print(sys.base_prefix)')" || exit
[ "$(.bench/venv/bin/python -c 'import sys; print(sys.base_prefix)' 2>/dev/null)" = "$home" ] || rm -rf .bench/venv
[ -x .bench/venv/bin/python ] || "$python" -m venv .bench/venv
in_bench=.bench/venv/bin/python
$in_bench -c "import aiohttp, grpc, httpx, matplotlib, raftctl" 2>/dev/null || $in_bench -m pip install --quiet --editable ".[bench]"
$in_bench -c "import kazoo, pysyncobj" 2>/dev/null || $in_bench -m pip install --quiet kazoo pysyncobj
[ -x .bench/venv/bin/patronictl ] || $in_bench -m pip install --quiet patroni psycopg2-binary
sh scripts/install_etcd.sh .bench/etcd-3.5

# The compiled build, for the Python that measures.
if command -v cc >/dev/null 2>&1 && $in_bench -c 'import os, sysconfig, sys; sys.exit(not os.path.exists(sysconfig.get_path("include") + "/Python.h"))'; then
    $in_bench -c "import mypyc" 2>/dev/null || $in_bench -m pip install --quiet mypy "setuptools>=77"
    $in_bench scripts/compile.py || echo "the compiled build is left out" >&2
else
    echo "no C compiler or no Python.h (Debian: gcc, python3-dev): the compiled build is left out" >&2
fi
