"""With this directory in PYTHONPATH, Python lacks the calls and files that Linux has and macOS does not."""

import errno
import fnmatch
import importlib
import os
import sys

LINUX_ONLY = {
    "os": "*xattr XATTR_* fdatasync eventfd* EFD_* pidfd_open memfd_create posix_fa* POSIX_FADV_* pipe2 splice "
    "copy_file_range getrandom [gs]etres[ug]id sched_[gs]etaffinity waitid unshare setns timerfd_* "
    "O_PATH O_TMPFILE O_DIRECT O_NOATIME RWF_*",
    "fcntl": "F_[GS]ETLEASE F_[GS]ETPIPE_SZ F_NOTIFY F_OFD_* FICLONE*",
    "resource": "RUSAGE_THREAD prlimit",
    "select": "epoll EPOLL* POLLRDHUP",
    "signal": "pidfd_send_signal sigtimedwait sigwaitinfo SIGRTM* SIGPWR",
    "socket": "SOCK_CLOEXEC SOCK_NONBLOCK SO_PEERCRED MSG_MORE TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_QUICKACK TCP_CORK TCP_INFO",
    "time": "CLOCK_BOOTTIME CLOCK_TAI pthread_getcpuclockid",
}
C_FUNCTIONS = {"sync_file_range", "statx", "mallopt", "prctl", "renameat2", "syncfs"}


def hide_linux(event, arguments):
    if event in {"open", "os.listdir", "os.scandir"} and f"{arguments[0]}/".startswith(("/proc/", "/sys/")):
        raise FileNotFoundError(errno.ENOENT, "No such file or directory", arguments[0])
    if event == "ctypes.dlsym" and arguments[1] in C_FUNCTIONS:
        raise AttributeError(arguments[1])


def stat(path, real_stat=os.stat, **options):
    """`os.stat` has no audit event."""
    hide_linux("open", [path])
    return real_stat(path, **options)


for module_name, patterns in LINUX_ONLY.items():
    module = importlib.import_module(module_name)
    for pattern in patterns.split():
        for name in fnmatch.filter(dir(module), pattern):
            delattr(module, name)
sys.modules["trio"] = None  # httpx imports it if it is installed, and it would take this system for Linux
os.stat = stat
sys.addaudithook(hide_linux)
