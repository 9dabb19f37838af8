"""Keeps the import paths that the modules of the subpackages had in earlier releases.

Programs, pickles and stored names may use these paths. An error of a call is also stored and sent
under the name of its module, and members of earlier releases look that name up. So an error class
that has moved sets its `__module__` to the released path.
"""

from __future__ import annotations

from typing import Final

_PACKAGE: Final = "raft_engine.recipes"
_MOVED_TO: Final = {
    "calling": "clock codec leaving once slow_queries waiting",
    "client": "awaited_connections batches connections endpoints leader_search remote",
    "definition": "attributes calls copies program styles tracking unstorable uses",
    "stored": "leases state state_reading state_writing",
    "values": "exact fields kinds names",
    "versions": "admission announcing first_values removing replaying set_aside",
}
_RENAMED_IN_VALUES: Final = {
    "hints": "annotations",
    "conforming": "coercion",
    "encoding": "plain",
    "conversion": "from_plain",
}

PRESENT_BY_RELEASED: Final = {
    **{f"{_PACKAGE}.{name}": f"{_PACKAGE}.{place}.{name}" for place, names in _MOVED_TO.items() for name in names.split()},
    **{f"{_PACKAGE}.{old}": f"{_PACKAGE}.values.{new}" for old, new in _RENAMED_IN_VALUES.items()},
}
