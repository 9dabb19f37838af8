"""Says which fields a node always sends, in the replies that the endpoint encodes and raftctl decodes.

Nearly every field of such a reply has a default, so that raftctl can read the replies of other releases, and can describe a
member of etcd. A default does not make a field optional: a node sends every field, and the OpenAPI document requires it.

The exception is a struct with `omit_defaults`. There, a field with a plain default is left out while it has that value,
and a field that is declared with `always` is not. This works because msgspec omits no default that a custom factory makes.
"""

from __future__ import annotations

from typing import Any, cast

import msgspec


class _Always:
    """The factory of a default, which also marks its field."""

    def __init__(self, default: object, *, may_be_null: bool) -> None:
        self._default = default
        self.may_be_null = may_be_null

    def __call__(self) -> Any:
        return self._default


def always[T](default: T) -> T:
    """Declare a field that is sent even if it has its default, which must be immutable."""
    return cast("T", msgspec.field(default_factory=_Always(default, may_be_null=True)))


def never_null() -> Any:
    """Declare a field that a node always sends with a value. It is None only where raftctl lacks that value."""
    return msgspec.field(default_factory=_Always(None, may_be_null=False))


def is_always_sent(kind: type[msgspec.Struct], field: msgspec.structs.FieldInfo) -> bool:
    return field.required or not kind.__struct_config__.omit_defaults or isinstance(field.default_factory, _Always)


def is_never_null(kind: type[msgspec.Struct], field: msgspec.structs.FieldInfo) -> bool:
    """Return whether a node never sends null in a field, even if its type allows None."""
    if isinstance(field.default_factory, _Always):
        return not field.default_factory.may_be_null
    return not is_always_sent(kind, field)
