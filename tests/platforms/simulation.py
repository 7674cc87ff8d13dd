"""Make Linux look like macOS or Windows to Quorate's code. Tests install this file as `sitecustomize`.

The standard library and other packages choose their implementation by the name of the system, so they still see Linux.
"""

import asyncio
import builtins
import contextlib
import fcntl
import importlib
import json
import os
import resource
import subprocess
import sys
import warnings
from collections.abc import Callable
from pathlib import Path
from types import FrameType, ModuleType
from typing import Any

SETTINGS = json.loads(Path(__file__).with_name("simulation.json").read_bytes())
IS_WINDOWS = SETTINGS["platform"] == "win32"
WINDOWS_LACKS_MODULES = {"fcntl", "grp", "pty", "pwd", "resource", "syslog", "termios", "tty", "uvloop"}
LINUX_FUNCTIONS = {"clock_getcpuclockid", "malloc_trim", "prctl"}
LINUX_PATHS = ("/proc", "/sys/", "/dev/shm")
F_FULLFSYNC = 51
OPEN_MAX = 10_240


def is_quorate(frame: FrameType) -> bool:
    return frame.f_code.co_filename.startswith(SETTINGS["package"])


def is_called_by_quorate() -> bool:
    """Return whether the closest caller outside the standard library is Quorate."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        if package not in sys.stdlib_module_names and frame.f_code.co_filename != __file__:
            return is_quorate(frame)
        frame = frame.f_back
    return False


def hide_names(module: ModuleType, names: frozenset[str]) -> None:
    class Module(ModuleType):
        def __getattribute__(self, name: str) -> Any:
            if name in names and is_quorate(sys._getframe(1)):
                raise AttributeError(name)
            return super().__getattribute__(name)

    module.__class__ = Module


def intercept(owner: object, name: str, check: Callable[..., object]) -> None:
    """Call `check` before each call of a function that Quorate makes."""
    original = getattr(owner, name)

    def call(*args: Any, **kwargs: Any) -> Any:
        if is_called_by_quorate():
            check(*args, **kwargs)
        return original(*args, **kwargs)

    setattr(owner, name, call)


def reject_linux_path(path: object, *_: object, **__: object) -> None:
    if isinstance(path, str | Path) and str(path).startswith(LINUX_PATHS):
        raise FileNotFoundError(2, "No such file or directory", str(path))


def access(path: Any, *args: Any, original: Any = os.access, **options: Any) -> Any:
    return os.path.exists(path) and original(path, *args, **options)


def audit(event: str, args: tuple[Any, ...]) -> None:
    if event in ("open", "os.listdir", "os.scandir") and is_called_by_quorate():
        reject_linux_path(args[0])
    elif event == "ctypes.dlsym" and is_called_by_quorate():
        if args[1] in LINUX_FUNCTIONS:
            raise AttributeError(args[1])
        assert args[1] != "syscall", "system calls have other numbers here"
    elif event == "ctypes.dlopen" and IS_WINDOWS and args[0] is None and is_quorate(sys._getframe(2)):
        raise TypeError("Windows cannot open the running program as a library")


def simulate_in_isolated_scripts() -> None:
    """Apply the simulation to scripts that are started with `-I -S`, which skips `sitecustomize`."""
    start = subprocess.Popen.__init__
    program = f"import runpy, sys; runpy.run_path({__file__!r}); runpy.run_path(sys.argv.pop(1), run_name='__main__')"

    def init(self: Any, args: Any, *more: Any, **options: Any) -> None:
        if isinstance(args, list) and args[1:3] == ["-I", "-S"] and args[3].endswith(".py"):
            args = [*args[:3], "-c", program, *args[3:]]
        start(self, args, *more, **options)

    subprocess.Popen.__init__ = init  # type: ignore[method-assign]


def simulate_macos() -> None:
    def control(descriptor: int, command: int, *args: Any, original: Any = fcntl.fcntl) -> Any:
        if command != F_FULLFSYNC:
            return original(descriptor, command, *args)
        Path(__file__).with_name("full-flush").touch()
        return os.fsync(descriptor)

    def reject_high_limit(_resource: int, limits: tuple[int, int]) -> None:
        if limits[0] > OPEN_MAX:
            raise ValueError("current limit exceeds maximum limit")

    vars(fcntl).update(F_FULLFSYNC=F_FULLFSYNC, fcntl=control)
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    intercept(resource, "setrlimit", reject_high_limit)


def simulate_windows() -> None:
    def reject_module(name: str, *_: object, **__: object) -> None:
        if name in WINDOWS_LACKS_MODULES and is_quorate(sys._getframe(2)):
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)

    def reject_open_file(path: Any, *_: object, **__: object) -> None:
        for descriptor in range(3, 64):
            with contextlib.suppress(FileNotFoundError):
                if os.readlink(f"/proc/self/fd/{descriptor}") == os.path.abspath(path):
                    raise PermissionError(13, "The file is being used by another process", path)

    def reject_directory(path: Any, *_: object, **__: object) -> None:
        if is_quorate(sys._getframe(2)) and os.path.isdir(path):
            raise IsADirectoryError(21, "Windows cannot open a directory", path)

    def reject_loop_method(*_: object) -> None:
        if is_quorate(sys._getframe(2)):
            raise NotImplementedError("the proactor event loop lacks this method")

    intercept(builtins, "__import__", reject_module)
    intercept(os, "open", reject_directory)
    for name in ("replace", "rename", "unlink"):
        intercept(os, name, reject_open_file)
    for name in ("add_reader", "add_writer", "add_signal_handler"):
        intercept(asyncio.SelectorEventLoop, name, reject_loop_method)
    warnings.filterwarnings("error", category=EncodingWarning, module="quorate")
    warnings.filterwarnings("ignore", category=EncodingWarning, append=True)


for _module, _names in SETTINGS["missing"].items():
    hide_names(importlib.import_module(_module), frozenset(_names))
intercept(os, "stat", reject_linux_path)
vars(os).update(access=access)
simulate_in_isolated_scripts()
if IS_WINDOWS:
    simulate_windows()
else:
    simulate_macos()
sys.addaudithook(audit)
