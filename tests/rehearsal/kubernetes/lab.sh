#!/bin/sh
# Starts __main__.py under a name of its own, so that the lab can stay up while another rehearsal runs.
cd "$(dirname "$0")/../../.." || exit
REHEARSAL_NAME=raftctl-kubernetes exec .tools/bin/python -m tests.rehearsal.kubernetes "$@"
