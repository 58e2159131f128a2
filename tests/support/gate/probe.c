/* Marks the first line of each function of psgdsim that runs, in memory that all processes of a test share.
 *
 * It hooks into the evaluation of frames (PEP 523). So bytecode, globals and loaders stay as they are, which psgdsim
 * inspects, and Python keeps its specialized instructions, which a tracer or profiler would switch off.
 */
#include <Python.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#if PY_VERSION_HEX < 0x030C0000
#include <internal/pycore_frame.h>
#define PyUnstable_InterpreterFrame_GetCode(frame) Py_NewRef((frame)->f_code)
#endif

static PyObject *offsets; /* by a file's path, the place of its line 0 in `marks` */
static char *marks;
static Py_ssize_t num_marks;

static void mark(PyCodeObject *code) {
    int is_function = code->co_flags & CO_OPTIMIZED; /* the body of a module or class only shows who imports it */
    PyObject *offset = is_function ? PyDict_GetItem(offsets, code->co_filename) : NULL;
    if (offset == NULL) return;
    Py_ssize_t place = PyLong_AsSsize_t(offset) + code->co_firstlineno;
    /* Reading first keeps processes from taking the memory out of each other's caches. */
    if (place < num_marks && !marks[place]) marks[place] = 1;
}

static PyObject *evaluate(PyThreadState *thread, struct _PyInterpreterFrame *frame, int is_thrown) {
    PyObject *code = (PyObject *)PyUnstable_InterpreterFrame_GetCode(frame);
    mark((PyCodeObject *)code);
    Py_DECREF(code);
    return _PyEval_EvalFrameDefault(thread, frame, is_thrown);
}

static PyObject *start(PyObject *module, PyObject *arguments) {
    const char *path;
    PyObject *given;
    struct stat status;
    if (!PyArg_ParseTuple(arguments, "sO!", &path, &PyDict_Type, &given)) return NULL;
    int file = open(path, O_RDWR);
    if (file < 0) return PyErr_SetFromErrnoWithFilename(PyExc_OSError, path);
    void *memory = fstat(file, &status) ? MAP_FAILED : mmap(NULL, status.st_size, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    close(file); /* tests count open files */
    if (memory == MAP_FAILED) return PyErr_SetFromErrnoWithFilename(PyExc_OSError, path);
    offsets = Py_NewRef(given);
    marks = memory;
    num_marks = status.st_size;
    _PyInterpreterState_SetEvalFrameFunc(PyInterpreterState_Get(), evaluate);
    Py_RETURN_NONE;
}

static PyMethodDef functions[] = {{"start", start, METH_VARARGS, "start(file of marks, offsets)"}, {NULL}};
static PyModuleDef definition = {PyModuleDef_HEAD_INIT, "probe", NULL, 0, functions};

PyMODINIT_FUNC PyInit_probe(void) { return PyModuleDef_Init(&definition); }
