"""A lookup through scripts/inline_caches.h gives what Python gives, whatever changed since the
last one.
"""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path
from types import SimpleNamespace

import msgspec
import mypyc
import pytest

from tests.c_modules import ROOT, build

SOURCE = """
PyObject *(CPyDict_GetItem)(PyObject *dict, PyObject *key) { return PyObject_GetItem(dict, key); }
#define DEFINE(name, body) static PyObject *name(PyObject *m, PyObject *const *a, Py_ssize_t n) { return body; }
DEFINE(attribute, CPyObject_GetAttr(a[0], a[1]))
DEFINE(item, CPyDict_GetItem(a[0], a[1]))
DEFINE(call, PyObject_VectorcallMethod(a[0], a + 1, n - 1, NULL))
#define METHOD(name) {#name, (PyCFunction)name, METH_FASTCALL}
static PyMethodDef methods[] = {METHOD(attribute), METHOD(item), METHOD(call), {0}};
static PyModuleDef module = {PyModuleDef_HEAD_INIT, "cached", 0, -1, methods};
PyMODINIT_FUNC PyInit_cached(void) { return PyModule_Create(&module); }
"""


@pytest.fixture(scope="module")
def cached(tmp_path_factory):
    source = tmp_path_factory.mktemp("c") / "cached.c"
    source.write_text(SOURCE)
    library = Path(mypyc.__file__).with_name("lib-rt")
    headers = ["-include", str(ROOT / "scripts" / "inline_caches.h"), "-include", "CPy.h"]
    return build("cached", source, source.parent, f"-I{library}", *headers)


def twice(function, *arguments):
    """Return the result, which must be the same when it comes from the cache."""
    first = function(*arguments)
    assert first == function(*arguments)
    return first


def test_a_field_is_that_of_this_object_and_name(cached):
    first, second = msgspec.defstruct("First", ["x", "y"]), msgspec.defstruct("Second", ["y", "x"])
    for made in (first(1, 2), first(3, 4), second(5, 6), SimpleNamespace(x=7, y=8), first(9, 10)):
        assert (made.x, made.y) == (twice(cached.attribute, made, "x"), twice(cached.attribute, made, "y"))


def test_a_deleted_field_and_a_changed_base_class_are_noticed(cached):
    base = type("Base", (), {"__slots__": ("x",)})
    made = type("Derived", (base,), {"__slots__": ()})()
    made.x = 1
    assert twice(cached.attribute, made, "x") == 1
    del made.x
    with pytest.raises(AttributeError):
        cached.attribute(made, "x")
    made.x = 2
    base.x = property(lambda _: 3)
    assert twice(cached.attribute, made, "x") == 3


def test_a_changed_global_is_noticed(cached):
    names = {"x": 1, "y": 2}
    assert (twice(cached.item, names, "x"), twice(cached.item, names, "y")) == (1, 2)
    names["x"] = 3
    assert [twice(cached.item, each, "x") for each in (names, {"x": 4}, defaultdict(int), names)] == [3, 4, 0, 3]
    del names["x"]
    with pytest.raises(KeyError):
        cached.item(names, "x")


def test_a_global_that_an_optimised_function_has_changed_is_noticed(cached):
    names = {}
    exec("def store(value):\n    global x\n    x = value", names)
    made = type("Made", (), {})()
    for number in range(1000, 1200):
        names["store"](number)
        assert twice(cached.item, names, "x") == number
    for number in range(1000, 1200):
        made.x = number
        assert twice(cached.item, vars(made), "x") == number


def test_a_replaced_or_shadowed_method_is_noticed(cached):
    kind = type("Slots", (), {"__slots__": (), "count": lambda _, number: number + 1})
    assert [twice(cached.call, "count", made, 1) for made in ([1, 1, 1], (1,), kind())] == [3, 1, 2]
    kind.count = staticmethod(lambda number: number + 5)
    assert twice(cached.call, "count", kind(), 1) == 6
    shadowing = type("WithDict", (list,), {})()
    assert twice(cached.call, "count", shadowing, 1) == 0
    shadowing.count = lambda _: 7
    assert twice(cached.call, "count", shadowing, 1) == 7
