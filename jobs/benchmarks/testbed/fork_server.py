"""Starts Python processes that have already imported torch and healmpi.

    python -I -S testbed/fork_server.py SOCKET -m healmpi run ...

does what `python -m healmpi run ...` does, without 2 s of imports. This process, the client, sends
its standard streams to the server that listens at SOCKET, and waits. The server forks a process with
the arguments, environment, folder, host and cores of the client. The client forwards signals to it and
returns its exit code. If the client is killed, the server kills the forked process. The server also
imports the modules that the client's variable FORK_SERVER_IMPORTS lists, so that each is imported once.

One server serves both MPIs: the forked process uses the one of the client's environment.

launching.py starts the server and decides which processes are started in this way.
"""

# Each start of a rank runs the client, so that it imports only what Python has already loaded, and
# `_socket`: `socket` takes longer than everything else here.
import _signal
import _socket
import os
import sys

WORDS = 5
"""Number of words on the client's command line before those for the forked process."""


def client() -> None:
    server = _socket.socket(_socket.AF_UNIX)
    server.connect(sys.argv[1])
    files = [0, 1, 2]
    if "PMI_FD" in os.environ:
        files.append(int(os.environ["PMI_FD"]))  # MPICH's connection between rank and launcher
    numbers = b"".join(file.to_bytes(4, sys.byteorder) for file in files)
    wanted = os.environ.get("FORK_SERVER_IMPORTS", "")
    server.sendmsg(
        [b"fork " + wanted.encode()], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, numbers)]
    )
    server.recv(4)  # the process is forked

    def forward(number: int, frame: object) -> None:
        """Ask the server to send the signal: this client may be in another PID namespace."""
        try:
            server.send(bytes([number]), _socket.MSG_NOSIGNAL)
        except ConnectionError:
            pass  # it has just ended, and its exit code is on the way

    for number in (_signal.SIGHUP, _signal.SIGINT, _signal.SIGTERM, _signal.SIGUSR1):
        _signal.signal(number, forward)
    answer = server.recv(4)
    if not answer:
        sys.exit("testbed/fork_server.py: the server has ended")
    code = os.waitstatus_to_exitcode(int.from_bytes(answer, sys.byteorder))
    if code < 0:  # ended by a signal
        if -code != _signal.SIGKILL:
            _signal.signal(-code, _signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    os._exit(code)


def server(listener: int) -> None:
    """Fork a process for each client, until standard input is closed.

    listener: file descriptor of the listening socket.
    """
    import contextlib
    import gc
    import importlib
    import pkgutil

    gc.disable()  # imports leave little garbage
    kept = dict(os.environ)
    import healmpi

    # Importing mpi4py.MPI would initialize MPI, and the benchmarks look at the cores of the process.
    # The forked processes import these modules themselves.
    sys.modules["mpi4py.MPI"] = None
    sys.modules["pyarrow"] = None  # it starts a thread
    for module in pkgutil.walk_packages(healmpi.__path__, "healmpi."):
        if module.name == "healmpi.ledger.anchor":
            continue  # its packages change the recursion limit
        if module.name in ("healmpi.algorithms.codecs.kernel", "healmpi.machine.compiler"):
            continue  # only the compiler's process imports numba
        if module.name == "healmpi.api.interval_table":
            continue  # pandas would take pyarrow to be absent
        if module.name in (
            "healmpi.peer.integrations.lightning",
            "healmpi.peer.integrations.transformers",
        ):
            continue  # their packages take seconds, and import pyarrow too
        if not module.name.startswith(("healmpi.__main__", "healmpi.bench")):
            with contextlib.suppress(ImportError):
                importlib.import_module(module.name)
    for name in [name for name in sys.modules if name.partition(".")[0] in ("mpi4py", "pyarrow")]:
        del sys.modules[name]
    _prepare()
    assert len(os.listdir("/proc/self/task")) == 1, "only a process with one thread can be forked"
    set_here = {name: value for name, value in os.environ.items() if name not in kept}
    gc.freeze()  # the forked processes share the memory of all objects
    os.write(1, b"ready")
    accepted = _accept(listener)
    if accepted is not None:
        gc.enable()
        _run(*accepted, set_here)


def _prepare() -> None:
    """Do what each run would do once: import further modules, and fill caches of healmpi."""
    import importlib

    from healmpi.config.configuration import Config
    from healmpi.engine import provenance

    for name in ("multiprocessing.synchronize", "networkx", "numpy.ma"):
        importlib.import_module(name)
    Config.load(None, []).resolve().to_toml()
    provenance.code()
    provenance._versions()


def _accept(listener: int) -> tuple[int, list[int]] | None:
    """Serve clients. Return in each forked process, with the client's process id and its files.

    Returns None when standard input is closed.
    """
    import contextlib
    import gc
    import importlib
    import selectors
    import signal
    import socket
    import struct

    entrance, events = socket.socket(fileno=listener), selectors.DefaultSelector()
    events.register(0, selectors.EVENT_READ)
    events.register(entrance, selectors.EVENT_READ)
    clients: dict[int, socket.socket] = {}
    """Forked process -> connection to its client."""
    while True:
        for key, _ in events.select():
            if key.fileobj == 0:
                for forked in clients:
                    os.kill(forked, signal.SIGKILL)
                return None
            if key.fileobj is entrance:
                connection, _ = entrance.accept()
                words, files, _, _ = socket.recv_fds(connection, 1000, 4)
                for module in words.decode().split()[1:]:
                    with contextlib.suppress(ImportError):
                        importlib.import_module(module)
                gc.freeze()
                peer = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
                # The forked process keeps one end open until it ends. Not every build of Python has
                # os.pidfd_open.
                ends, held = os.pipe()
                forked = os.fork()
                if not forked:
                    events.close()
                    os.close(ends)
                    for one in (entrance, connection, *clients.values()):
                        one.close()
                    return struct.unpack("3i", peer)[0], files
                for file in (held, *files):
                    os.close(file)
                clients[forked] = connection
                _answer(connection, forked)
                events.register(connection, selectors.EVENT_READ, forked)
                events.register(ends, selectors.EVENT_READ, forked)
            elif key.data not in clients:
                pass  # its process has ended, as another event of this round has shown
            elif key.fileobj is clients[key.data]:
                numbers = b""
                with contextlib.suppress(ConnectionError):
                    numbers = key.fileobj.recv(100)
                if not numbers:
                    events.unregister(key.fileobj)  # the client was killed
                for number in numbers or [signal.SIGKILL]:
                    os.kill(key.data, number)
            else:
                events.unregister(key.fileobj)
                os.close(key.fd)
                _, status = os.waitpid(key.data, 0)
                connection = clients.pop(key.data)
                if connection in events.get_map():
                    events.unregister(connection)
                    _answer(connection, status)
                connection.close()


def _answer(connection: _socket.socket, number: int) -> None:
    """Send a number to a client, unless it has just been killed."""
    import contextlib

    with contextlib.suppress(ConnectionError):
        connection.sendall(number.to_bytes(4, sys.byteorder))


def _enter_host(place: str) -> None:
    """If the client runs on a test host (hosts.py), enter its namespaces. place: it in /proc."""
    for name in ("net", "uts"):
        if os.readlink(f"{place}/ns/{name}") != os.readlink(f"/proc/self/ns/{name}"):
            with open(f"{place}/ns/{name}") as space:
                os.setns(space)


def _run(client: int, files: list[int], variables: dict[str, str]) -> None:
    """Become the process that the client stands for, and run its program.

    variables: environment variables that importing healmpi has set.
    """
    import atexit
    import importlib
    import runpy

    from healmpi.machine import cores

    os.setsid()
    place = f"/proc/{client}"
    _enter_host(place)
    with open(f"{place}/cmdline", "rb") as file:
        interpreter, *given = file.read().split(b"\0")[:-1]
    # mpi4py searches the folder of the environment for the MPI.
    sys.executable = os.fsdecode(interpreter)
    sys.prefix = sys.exec_prefix = os.path.dirname(os.path.dirname(sys.executable))
    with open(f"{place}/environ", "rb") as file:
        own = dict(one.split(b"=", 1) for one in file.read().split(b"\0") if b"=" in one)
    os.chdir(f"{place}/cwd")
    # In a client's own mount namespace, a shared folder would count as another file system.
    name = os.readlink(f"{place}/cwd")
    if os.path.exists(name) and os.path.samefile(name, "."):
        os.chdir(name)
    os.sched_setaffinity(0, os.sched_getaffinity(client))
    importlib.reload(cores)  # it reads the cores of the process
    os.environb.clear()
    os.environb.update(own)
    for name, value in variables.items():
        os.environ.setdefault(name, value)
    for number, file in enumerate(files[:3]):
        os.dup2(file, number)
        os.close(file)
    if files[3:]:
        os.environ["PMI_FD"] = str(files[3])
    sys.stdout.reconfigure(line_buffering=os.isatty(1))
    # The server's stream remembers that its file could seek, which a pipe cannot.
    sys.stderr = sys.__stderr__ = os.fdopen(2, "w", 1, errors="backslashreplace", closefd=False)

    arguments = [os.fsdecode(one) for one in given[WORDS - 1 :]]
    try:
        if arguments[0] == "-m":
            sys.path[0], sys.argv = os.getcwd(), arguments[1:]
            runpy.run_module(arguments[1], run_name="__main__", alter_sys=True)
        else:
            sys.path[0], sys.argv = os.path.dirname(arguments[0]), arguments
            runpy.run_path(arguments[0], run_name="__main__")
        code = 0
    except SystemExit as end:
        code = end.code or 0
        if not isinstance(code, int):
            raise
    mpi = sys.modules.get("mpi4py.MPI")
    if mpi is not None and not mpi.Is_finalized() and code:
        sys.exit(code)  # mpi4py aborts the job
    atexit._run_exitfuncs()
    if mpi is not None and not mpi.Is_finalized():
        mpi.Finalize()
    sys.stdout.flush()
    sys.stderr.flush()
    if files[3:] and "mpi4py.MPI" in sys.modules:
        # MPICH ends this connection in an exit handler, which os._exit does not call.
        os.write(files[3], b"cmd=finalize\n")
        os.read(files[3], 100)
    os._exit(code)  # without deleting all objects, which takes longer than a small run


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        server(int(sys.argv[2]))
    else:
        client()
