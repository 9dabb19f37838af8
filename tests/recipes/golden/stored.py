"""Reads the golden snapshots and logs in the directories v2 to v5, each of which is named after a version of the recipes.

They are never made anew. theatre.py and make_rollback.py describe their own files, and 0.9.0 wrote the others:

    v2/shop-with-exact  `make_shops.made(Shop, 2)`, in version 2 with the key `-exact`
    v2/fatal            `shop.Fatal` after `refuse`, which version 2 cannot hold, so that it is in encoding 3
    v3/jobs, v4/jobs    two jobs for each definition of `Job` in test_changed_classes.py, by that definition
    v3/booked           the template of versions.py, after `book` for the seat 1A
    v3/repriced         the same after `reserve`, with a price of 5
    v3/orders           `Shop` of test_classes.py, after orders of pears and figs
    v4/uncounted        `New` of test_deploying.py with the effect `number(self)`
    v4/counted          the same after one `place`
    v4/receipts         the template with `DECLARED` of test_deploying.py, and one `book`
    v4/expired-locks    the locks dead, alive and wanted of test_leases.py, and a time note after 3 seconds
    v5/plain-calls      three members of `plain_calls.Diary` that keep plain calls, with one `note` in version 3,
                        and one in version 5 as the first write of a session
"""

from __future__ import annotations

from pathlib import Path

import msgspec

from tests.core.builder import at, entry

HERE = Path(__file__).parent


def state(name):
    return (HERE / f"{name}.state").read_bytes()


def states(name):
    return msgspec.msgpack.decode((HERE / f"{name}.states").read_bytes())


def entries(name):
    datas = msgspec.msgpack.decode((HERE / f"{name}.entries").read_bytes())
    return [entry(1, index, data) for index, data in enumerate(datas, start=1)]


def restored(make, name):
    machine = make()
    machine.restore([state(name)], at(1, 99))
    return machine


def replayed(make, name):
    machine = make()
    machine.apply(entries(name))
    return machine
