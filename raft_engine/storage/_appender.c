/* The system calls of an append, made without the interpreter's lock: write, sync, report, seal.
 *
 * It knows no format and no rule: `log/tail.py` makes the bytes. `_appender.pyi` describes the
 * methods. One thread begins and finishes writes, one at a time; another one serves them.
 */
#include <Python.h>

#include <errno.h>
#include <semaphore.h>
#include <stdatomic.h>
#include <sys/eventfd.h>
#include <time.h>
#include <unistd.h>

#define SEAL_BYTES_MAX 64

typedef struct {
    int file;
    off_t offset;
    const char *data;
    size_t data_bytes;
    char seal[SEAL_BYTES_MAX]; /* a copy, as the next write may begin before it is written */
    size_t seal_bytes;
} Write;

enum { SIGNALS, QUIET, DURABLE }; /* the states of a write */

typedef struct {
    PyObject_HEAD
    int event;
    sem_t calls; /* counts `begin` and `interrupt` */
    atomic_int has_write;
    atomic_int state;
    int is_quiet; /* as the thread that begins writes knows it */
    Write write;
    double took_ms; /* of the last write with its sync; set before `state` becomes DURABLE */
    PyObject *data; /* keeps `write.data` alive from `begin` to `finish` */
} Appender;

static double now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1e3 + now.tv_nsec / 1e6;
}

/* These three return 0 or an errno; `step` is then the one that failed. */

static int write_all(int file, const char *data, size_t size, off_t offset) {
    while (size > 0) {
        ssize_t written = pwrite(file, data, size, offset);
        if (written < 0 && errno == EINTR) continue;
        if (written <= 0) return written < 0 ? errno : EIO;
        data += written;
        size -= written;
        offset += written;
    }
    return 0;
}

static int perform(Appender *self, const char **step) {
    Write write = self->write;
    double begun_ms = now_ms();
    *step = "append";
    int error = write_all(write.file, write.data, write.data_bytes, write.offset);
    if (error) return error;
    *step = "sync";
    while (fdatasync(write.file) < 0) {
        if (errno != EINTR) return errno;
    }
    self->took_ms = now_ms() - begun_ms;
    if (atomic_exchange(&self->state, DURABLE) == SIGNALS && eventfd_write(self->event, 1) < 0) return errno;
    *step = "seal";
    return write_all(write.file, write.seal, write.seal_bytes, write.offset + write.data_bytes);
}

static int perform_until_interrupted(Appender *self, const char **step) {
    for (;;) {
        while (sem_wait(&self->calls) < 0) {
            if (errno != EINTR) return errno;
        }
        if (!atomic_exchange(&self->has_write, 0)) return 0;
        int error = perform(self, step);
        if (error) return error;
    }
}

static PyObject *serve(Appender *self, PyObject *Py_UNUSED(none)) {
    int error;
    const char *step = "append";
    Py_BEGIN_ALLOW_THREADS
    error = perform_until_interrupted(self, &step);
    Py_END_ALLOW_THREADS
    if (error) return Py_BuildValue("si", step, error);
    Py_RETURN_NONE;
}

static PyObject *wake(Appender *self, PyObject *Py_UNUSED(none)) {
    if (sem_post(&self->calls) < 0) return PyErr_SetFromErrno(PyExc_OSError);
    Py_RETURN_NONE;
}

static PyObject *begin(Appender *self, PyObject *const *arguments, Py_ssize_t count) {
    if (count != 5 || !PyBytes_Check(arguments[2]) || !PyBytes_Check(arguments[3]) ||
        PyBytes_GET_SIZE(arguments[3]) > SEAL_BYTES_MAX) {
        return PyErr_Format(PyExc_TypeError, "begin takes a descriptor, an offset, data, a short seal, and a flag");
    }
    if (self->data != NULL) return PyErr_Format(PyExc_RuntimeError, "the write before is not finished");
    Write *write = &self->write;
    write->file = PyObject_AsFileDescriptor(arguments[0]);
    if (write->file < 0) return NULL;
    write->offset = PyLong_AsLongLong(arguments[1]);
    if (write->offset == -1 && PyErr_Occurred()) return NULL;
    self->data = Py_NewRef(arguments[2]);
    write->data = PyBytes_AS_STRING(self->data);
    write->data_bytes = PyBytes_GET_SIZE(self->data);
    write->seal_bytes = PyBytes_GET_SIZE(arguments[3]);
    memcpy(write->seal, PyBytes_AS_STRING(arguments[3]), write->seal_bytes);
    self->is_quiet = Py_IsTrue(arguments[4]);
    atomic_store(&self->state, self->is_quiet ? QUIET : SIGNALS);
    atomic_store(&self->has_write, 1);
    return wake(self, NULL);
}

static PyObject *finish(Appender *self, PyObject *Py_UNUSED(none)) {
    eventfd_t count;
    if (self->is_quiet) {
        self->is_quiet = 0;
        if (atomic_exchange(&self->state, SIGNALS) != DURABLE) Py_RETURN_FALSE;
    } else if (eventfd_read(self->event, &count) < 0) {
        if (errno == EAGAIN || errno == EINTR) Py_RETURN_FALSE;
        return PyErr_SetFromErrno(PyExc_OSError);
    }
    Py_CLEAR(self->data);
    Py_RETURN_TRUE;
}

static PyObject *took_ms(Appender *self, PyObject *Py_UNUSED(none)) {
    return PyFloat_FromDouble(self->took_ms);
}

static PyObject *create(PyTypeObject *type, PyObject *arguments, PyObject *Py_UNUSED(keywords)) {
    int event;
    if (!PyArg_ParseTuple(arguments, "i", &event)) return NULL;
    Appender *self = (Appender *)type->tp_alloc(type, 0);
    if (self == NULL) return NULL;
    self->event = event;
    sem_init(&self->calls, 0, 0); /* cannot fail with these arguments */
    return (PyObject *)self;
}

static void destroy(Appender *self) {
    sem_destroy(&self->calls);
    Py_XDECREF(self->data);
    Py_TYPE(self)->tp_free(self);
}

static PyMethodDef methods[] = {
    {"begin", (PyCFunction)(void (*)(void))begin, METH_FASTCALL, NULL},
    {"finish", (PyCFunction)finish, METH_NOARGS, NULL},
    {"interrupt", (PyCFunction)wake, METH_NOARGS, NULL},
    {"serve", (PyCFunction)serve, METH_NOARGS, NULL},
    {"took_ms", (PyCFunction)took_ms, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyTypeObject appender_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "raft_engine.storage._appender.Appender",
    .tp_basicsize = sizeof(Appender),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = create,
    .tp_dealloc = (destructor)destroy,
    .tp_methods = methods,
};

static PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "raft_engine.storage._appender", .m_size = -1};

PyMODINIT_FUNC PyInit__appender(void) {
    PyObject *module = PyModule_Create(&definition);
    if (module != NULL && PyModule_AddType(module, &appender_type) < 0) Py_CLEAR(module);
    return module;
}
