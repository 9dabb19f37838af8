"""Processes, threads, clocks and random numbers in virtual time, on one real thread.

`install` replaces them in the standard library, so raftctl and the engine run unchanged. A thread
is a greenlet that runs until it waits; when all wait, the clock jumps to the next timer. The same
seed therefore gives the same run. Call `install` before the product is imported, in a process that
does nothing else.
"""

from __future__ import annotations

import asyncio
import concurrent.futures.thread
import ctypes
import datetime as dt
import gc
import heapq
import itertools
import os
import queue
import random
import sys
import threading
import time
import traceback
from collections import deque

from greenlet import greenlet

EPOCH = 1_800_000_000.0
"""The wall clock at the start of every run."""
SWITCH_S = 1e-6
"""What a turn of a thread takes, so that a loop that waits for the clock ends."""

real_monotonic = time.monotonic


class Killed(BaseException):
    """Raised wherever a thread of a killed process waits."""


class Process:
    """Threads that are paused or killed together, and share a wall clock."""

    has_terminal = False

    def __init__(self, name, ahead_s=0.0):
        self.name = name
        self.ahead_s = ahead_s
        self.is_paused = self.is_killed = False
        self.threads = {}
        self._held = []

    def spawn(self, target, *args):
        thread = Thread(target=target, args=args, name=self.name)
        thread.start(self)
        return thread

    def resume(self):
        self.is_paused = False
        kernel.ready.extend(self._held)
        self._held.clear()

    def kill(self):
        self.is_killed = True
        self.resume()
        for thread in self.threads:
            thread.wake()

    def measure_disk(self):
        """Return the size of its disk, and the free bytes."""
        return 2 * 10**11, 10**11

    def attach(self):
        """Make the standard streams and the environment those of this process."""

    def detach(self):
        """Keep them while another process with a terminal runs."""


class Thread:
    """Stands in for `threading.Thread`."""

    def __init__(self, group=None, target=None, name=None, args=(), kwargs=None, *, daemon=None):
        self.name, self.daemon, self.ident = name or "thread", daemon, None
        self._work = (target, args, kwargs or {})
        self.process = self.greenlet = self.loop = self.on_wake = None
        self._turn = 0
        self._is_waiting = self._is_over = self._timed_out = False
        self._joining = []

    def start(self, process=None):
        self.process = process or kernel.current.process
        self.process.threads[self] = None
        self.ident = next(kernel.numbers)
        kernel.ready.append(self)

    def run(self):
        target, args, kwargs = self._work
        target(*args, **kwargs)

    def is_alive(self):
        return self.ident is not None and not self._is_over

    def join(self, timeout=None):
        wait_for(lambda: self._is_over, self._joining, timeout)

    def wake(self):
        if self._is_waiting:
            self._is_waiting = False
            kernel.ready.append(self)

    def _time_out(self, turn):
        if self._is_waiting and turn == self._turn:
            self._timed_out = True
            self.wake()

    def _live(self):
        try:
            self.run()
        except Killed:
            pass
        except BaseException:
            kernel.crashes.append(f"{self.process.name}: {traceback.format_exc()}")
        self._is_over, self._work = True, None
        del self.process.threads[self]
        wake_all(self._joining)


class Kernel:
    """The scheduler. `crashes`: the tracebacks of threads and callbacks that failed."""

    def __init__(self):
        self._abandoned = []
        self.reset()

    def reset(self):
        """Begin again. The threads so far never run again; they are kept, as freeing one resumes it."""
        self._abandoned.append(dict(vars(self)))
        asyncio._set_running_loop(None)
        self.now, self.epoch = 1000.0, EPOCH
        self.ready = deque()
        self.numbers = itertools.count(1)
        self.crashes = []
        self.current = Thread()
        self.current.process, self.current.ident = Process("simulator"), 0
        self.hub = None
        self._timers = []
        self._idle = []

    def call_at(self, when, function, argument):
        """Call a function that does not wait."""
        heapq.heappush(self._timers, (when, next(self.numbers), function, argument))

    def run(self, main):
        """Run all threads until `main` returns."""
        self.hub = greenlet.getcurrent()
        first = self.current.process.spawn(main)
        ready, timers, idle, attached = self.ready, self._timers, self._idle, None
        while not first._is_over:
            if not ready:
                when, _, function, argument = heapq.heappop(timers)
                self.now = max(when, self.now)
                function(argument)
                continue
            thread = ready.popleft()
            process = thread.process
            if process.is_paused:
                process._held.append(thread)
                continue
            if process.has_terminal and process is not attached:
                if attached is not None:
                    attached.detach()
                attached = process
                process.attach()
            self.now += SWITCH_S
            self.current = thread
            asyncio._set_running_loop(thread.loop)
            if thread.greenlet is None:
                thread.greenlet = idle.pop() if idle else greenlet(self._serve)
            thread.greenlet.switch()
        if attached is not None:
            sys.stdin, sys.stdout, sys.stderr = sys.__stdin__, sys.__stdout__, sys.__stderr__

    def _serve(self):
        """Run one thread after the other: a new greenlet costs more than most threads do."""
        while True:
            self.current._live()
            self._idle.append(self.current.greenlet)
            self.hub.switch()


kernel = Kernel()


def wait(timeout_s=None):
    """Wait until this thread is woken; return False if the time ran out before."""
    thread = kernel.current
    if thread.process.is_killed:
        raise Killed
    thread._turn += 1
    if timeout_s is not None:
        kernel.call_at(kernel.now + timeout_s, thread._time_out, thread._turn)
    thread._is_waiting, thread._timed_out = True, False
    kernel.hub.switch()
    if thread.process.is_killed:
        raise Killed
    if thread.on_wake is not None:
        handler, thread.on_wake = thread.on_wake, None
        handler()
    return not thread._timed_out


def wait_in(waiting, timeout_s=None):
    """Wait in a list of threads."""
    thread = kernel.current
    waiting.append(thread)
    try:
        return wait(timeout_s)
    finally:
        waiting.remove(thread)


def wait_for(holds, waiting, timeout_s=None):
    """Wait in a list of threads until `holds()`; return whether it does."""
    ends_at = None if timeout_s is None else kernel.now + timeout_s
    while not holds():
        if ends_at is not None and kernel.now >= ends_at:
            return False
        wait_in(waiting, None if ends_at is None else ends_at - kernel.now)
    return True


def wake_all(waiting):
    for thread in waiting:
        thread.wake()


def sleep(seconds):
    ends_at = kernel.now + seconds
    while wait(max(0.0, ends_at - kernel.now)):
        pass


class Lock:
    """Stands in for `threading.Lock`; conditions, events and semaphores are built on it."""

    def __init__(self):
        self._is_held = False
        self._waiting = []

    def acquire(self, blocking=True, timeout=-1):
        if self._is_held and not (
            blocking and wait_for(lambda: not self._is_held, self._waiting, None if timeout < 0 else timeout)
        ):
            return False
        self._is_held = True
        return True

    __enter__ = acquire

    def release(self, *_):
        self._is_held = False
        if self._waiting:
            wake_all(self._waiting)

    __exit__ = release

    def locked(self):
        return self._is_held

    def _at_fork_reinit(self):
        pass


class RLock(Lock):
    """Stands in for `threading.RLock`."""

    _owner, _depth = None, 0

    def acquire(self, blocking=True, timeout=-1):
        if self._owner is not kernel.current:
            if self._is_held and not Lock.acquire(self, blocking, timeout):
                return False
            self._is_held, self._owner = True, kernel.current
        self._depth += 1
        return True

    __enter__ = acquire

    def release(self, *_):
        self._depth -= 1
        if not self._depth:
            self._owner, self._is_held = None, False
            if self._waiting:
                wake_all(self._waiting)

    __exit__ = release

    def _is_owned(self):
        return self._owner is kernel.current

    def _release_save(self):
        depth, self._depth = self._depth, 1
        self.release()
        return depth

    def _acquire_restore(self, depth):
        self.acquire()
        self._depth = depth


class SimpleQueue:
    """Stands in for `queue.SimpleQueue`."""

    def __class_getitem__(cls, _item):
        return cls

    def __init__(self):
        self._items, self._waiting = deque(), []

    def put(self, item):
        self._items.append(item)
        wake_all(self._waiting)

    def get(self, block=True, timeout=None):
        if not self._items and not (block and wait_for(self._items.__len__, self._waiting, timeout)):
            raise queue.Empty
        return self._items.popleft()

    def get_nowait(self):
        return self.get(block=False)

    def empty(self):
        return not self._items


class Local:
    """Stands in for `threading.local`."""

    def __new__(cls, *args, **kwargs):
        self = super().__new__(cls)
        vars(self).update(_arguments=(args, kwargs), _values={kernel.current: {}})
        return self

    def _own(self):
        if kernel.current not in self._values:
            self._values[kernel.current] = {}
            self.__init__(*self._arguments[0], **self._arguments[1])
        return self._values[kernel.current]

    def __getattr__(self, name):
        try:
            return self._own()[name]
        except KeyError:
            raise AttributeError(name) from None

    def __setattr__(self, name, value):
        self._own()[name] = value


class Timer(Thread):
    """Stands in for `threading.Timer`."""

    def __init__(self, interval, function, args=()):
        self._cancelled = threading.Event()
        super().__init__(target=lambda: self._cancelled.wait(interval) or function(*args))

    def cancel(self):
        self._cancelled.set()


class Loop(asyncio.BaseEventLoop):
    """An event loop that waits in virtual time. `network` makes its connections."""

    network = None

    def __init__(self):
        super().__init__()
        self._selector = self
        self._sleeper = None
        self.process = kernel.current.process

    def time(self):
        return kernel.now

    def run_forever(self):
        kernel.current.loop = self
        try:
            super().run_forever()
        finally:
            kernel.current.loop = None

    def select(self, timeout_s):
        if timeout_s != 0:
            self._sleeper = kernel.current
            wait(timeout_s)
            self._sleeper = None

    def _write_to_self(self):
        if self._sleeper is not None:
            self._sleeper.wake()

    def _process_events(self, _events):
        pass

    def _asyncgen_firstiter_hook(self, _generator):
        """The interpreter has one such hook for all loops."""

    _asyncgen_finalizer_hook = _asyncgen_firstiter_hook

    def run_in_executor(self, executor, function, *args):
        future = self.create_future()

        def work():
            try:
                outcome = future.set_result, function(*args)
            except Exception as error:
                outcome = future.set_exception, error
            if not self.is_closed():
                self.call_soon_threadsafe(lambda: future.done() or outcome[0](outcome[1]))

        self.process.spawn(work)
        return future

    async def create_connection(self, make, host, port):
        return await self.network.connect(self, make, f"{host}:{port}")

    def default_exception_handler(self, context):
        details = "".join(traceback.format_exception(context["exception"])) if "exception" in context else ""
        if not self.process.is_killed and "destroyed but it is pending" not in context["message"]:
            kernel.crashes.append(f"{self.process.name}: {context['message']}\n{details}")


def wall_clock():
    return kernel.epoch + kernel.now + kernel.current.process.ahead_s


def _disk_status(size_bytes, free_bytes):
    return os.statvfs_result((1, 1, size_bytes, free_bytes, free_bytes, 0, 0, 0, 0, 255))


def install():
    """Replace threads, clocks and random numbers of the standard library, for good."""
    assert not {"raftctl", "raft_engine"} & sys.modules.keys(), "the product has taken the real ones already"
    assert concurrent.futures.thread  # loaded before, as it registers a real lock for forks
    threading._active[0] = threading.main_thread()  # where a forked process looks for it
    threading.main_thread()._after_fork = lambda **_: None  # from Python 3.13 on, it checks the real thread's id
    threading.Thread, threading.Timer, threading.local = Thread, Timer, Local
    threading.Lock = threading._allocate_lock = Lock
    threading.RLock = RLock
    threading.get_ident = lambda: kernel.current.ident
    threading.current_thread = lambda: kernel.current
    queue.SimpleQueue = SimpleQueue
    time.monotonic = time.perf_counter = time.thread_time = threading._time = queue.time = lambda: kernel.now
    time.clock_gettime = lambda _clock: kernel.now
    time.time = wall_clock
    time.time_ns = lambda: int(wall_clock() * 1e9)
    time.sleep = lambda seconds: getattr(kernel.current.process, "sleep", sleep)(seconds)  # noqa: PLW0108
    asyncio.new_event_loop = asyncio.events.new_event_loop = Loop
    # A subclass would not do, as msgspec knows the class itself.
    gc.get_referents(dt.datetime.__dict__)[0]["now"] = classmethod(lambda cls, tz=None: cls.fromtimestamp(wall_clock(), tz))
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(dt.datetime))
    os.urandom = random._urandom = random.randbytes
    seed = random.Random.seed
    random.Random.seed = lambda self, a=None, version=2: seed(self, random.getrandbits(64) if a is None else a, version)
    os.fsync = os.fdatasync = lambda _descriptor: None
    os.statvfs = lambda _path: _disk_status(*kernel.current.process.measure_disk())
    gc.collect = lambda generation=2: 0
