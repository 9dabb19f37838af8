/* Inline caches for the C that mypyc writes; setup.py has it read before each compiled module.
 *
 * mypyc looks up every field of a msgspec struct, every method of a built-in type and every global
 * by its name, each time. The interpreter remembers such lookups where they are made, and so does
 * this. A cache is used only while the version of the type or dictionary is unchanged, which is the
 * interpreter's own rule; everything else takes the usual way.
 * Source: PEP 659, PEP 509; docs/decisions/0016-compiled-wheels.md.
 */
#include <Python.h>

/* Later versions of Python are compiled without the caches until they are tested with them. */
#if PY_VERSION_HEX < 0x030E0000 && defined(__GNUC__)
#include <structmember.h>
#include <CPy.h>

/* One copy for all modules, so that it stays in the processor's cache. */
#define SHARED __attribute__((weak, noinline, visibility("hidden")))
#pragma GCC diagnostic ignored "-Wdeprecated-declarations" /* ma_version_tag */

typedef struct {
    PyObject *name;   /* owned, so that its address stands for it */
    uint64_t version; /* of the type or dictionary; never 0 */
    union {
        Py_ssize_t offset;
        PyObject *value; /* borrowed from the type or dictionary of that version */
    };
} Lookup;

static inline int lookup_holds(Lookup *cache, PyObject *name, uint64_t version) {
    return likely(cache->version == version && cache->name == name);
}

/* Return whether the result for `name` may be stored. A place remembers one name only. */
static inline int lookup_renew(Lookup *cache, PyObject *name, uint64_t version) {
    if (cache->name == NULL && PyUnicode_CheckExact(name) && version != 0) cache->name = Py_NewRef(name);
    if (cache->name != name || version == 0) return 0;
    cache->version = version;
    return 1;
}

SHARED PyObject *cached_item(PyObject *dict, PyObject *name, Lookup *cache) {
    /* The dictionary of an instance (`ma_values`) may change without a new version. */
    if (!PyDict_CheckExact(dict) || ((PyDictObject *)dict)->ma_values != NULL) return CPyDict_GetItem(dict, name);
    uint64_t version = ((PyDictObject *)dict)->ma_version_tag;
    if (lookup_holds(cache, name, version)) return Py_NewRef(cache->value);
    PyObject *value = CPyDict_GetItem(dict, name);
    if (value != NULL && lookup_renew(cache, name, version)) cache->value = value;
    return value;
}

SHARED PyObject *cached_attribute(PyObject *object, PyObject *name, Lookup *cache) {
    PyTypeObject *type = Py_TYPE(object);
    if (lookup_holds(cache, name, type->tp_version_tag)) {
        PyObject *value = cache->offset ? *(PyObject **)((char *)object + cache->offset) : NULL;
        if (likely(value != NULL)) return Py_NewRef(value);
    } else if (type->tp_getattro == PyObject_GenericGetAttr && PyUnicode_CheckExact(name)) {
        PyObject *found = _PyType_Lookup(type, name);
        PyMemberDef *member = NULL;
        if (found != NULL && Py_IS_TYPE(found, &PyMemberDescr_Type) && PyType_IsSubtype(type, PyDescr_TYPE(found))) {
            member = ((PyMemberDescrObject *)found)->d_member;
        }
        int is_slot = member != NULL && member->type == T_OBJECT_EX && !(member->flags & ~READONLY);
        if (lookup_renew(cache, name, type->tp_version_tag)) cache->offset = is_slot ? member->offset : 0;
    }
    return PyObject_GetAttr(object, name);
}

SHARED PyObject *cached_call(PyObject *name, PyObject *const *arguments, size_t count, PyObject *keywords, Lookup *cache) {
    PyTypeObject *type = Py_TYPE(arguments[0]);
    if (lookup_holds(cache, name, type->tp_version_tag)) {
        if (cache->value != NULL) {
            PyObject *method = Py_NewRef(cache->value);
            PyObject *result = PyObject_Vectorcall(method, arguments, PyVectorcall_NARGS(count), keywords);
            Py_DECREF(method);
            return result;
        }
    } else if (type->tp_getattro == PyObject_GenericGetAttr && PyUnicode_CheckExact(name)) {
        PyObject *found = _PyType_Lookup(type, name);
        int has_dict = type->tp_dictoffset != 0 || PyType_HasFeature(type, Py_TPFLAGS_MANAGED_DICT);
        int is_method = found != NULL && !has_dict && PyType_HasFeature(Py_TYPE(found), Py_TPFLAGS_METHOD_DESCRIPTOR);
        if (lookup_renew(cache, name, type->tp_version_tag)) cache->value = is_method ? found : NULL;
    }
    return PyObject_VectorcallMethod(name, arguments, count, keywords);
}

#define WITH_CACHE(function, ...) ({ static Lookup cache; function(__VA_ARGS__, &cache); })
#undef CPyObject_GetAttr
#define CPyObject_GetAttr(...) WITH_CACHE(cached_attribute, __VA_ARGS__)
#define CPyDict_GetItem(...) WITH_CACHE(cached_item, __VA_ARGS__)
#define PyObject_VectorcallMethod(...) WITH_CACHE(cached_call, __VA_ARGS__)
#endif
