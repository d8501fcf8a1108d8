"""A hub of Hugging Face on loopback with one data set, and a healmpi that can reach nothing else.

As a program, this is healmpi's command line. It reports and prevents any look-up of another host.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import re
import sys
import threading
import urllib.parse
from collections.abc import Iterator, Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

NAME, LOOPBACK, ELSEWHERE = "lab/patients", "127.0.0.1", "another host was asked for"


@contextlib.contextmanager
def serving(revisions: Mapping[str, Mapping[str, bytes]]) -> Iterator[tuple[str, list[str]]]:
    """Context manager: yield the address, and the list of requests such as 'GET /api/...'.

    - revisions: the files of each branch
    """
    asked: list[str] = []
    commits = {name: hashlib.sha1(name.encode()).hexdigest() for name in revisions}
    branches = {key: name for name, commit in commits.items() for key in (name, commit)}

    def entries(files: Mapping[str, bytes]) -> list[dict[str, Any]]:
        folders = sorted({name.rpartition("/")[0] for name in files} - {""})
        found = [{"type": "directory", "path": name, "oid": "0"} for name in folders]
        return found + [
            {"type": "file", "path": name, "size": len(one), "oid": hashlib.sha1(one).hexdigest()}
            for name, one in files.items()
        ]

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            url = urllib.parse.urlsplit(self.path)
            path = urllib.parse.unquote(url.path)
            asked.append(f"{self.command} {path}")
            form = urllib.parse.parse_qs(self.rfile.read(int(self.headers["Content-Length"] or 0)))
            found = re.fullmatch(rf"(?:/api)?/datasets/{NAME}(?:/([\w-]+)/(\w+)/?(.*))?", path)
            if not found:
                return self.answer(404, b"", {"X-Error-Code": "RepoNotFound"})
            what, revision, name = found.groups()
            if (branch := branches.get(revision or "main")) is None:
                return self.answer(404, b"", {"X-Error-Code": "RevisionNotFound"})
            files, about = revisions[branch], {"X-Repo-Commit": commits[branch]}
            listed = entries(files)
            if name and not any(one["path"] == name for one in listed):
                return self.answer(404, b"", about | {"X-Error-Code": "EntryNotFound"})
            if what == "resolve":
                tag = hashlib.sha1(files[name]).hexdigest()
                return self.answer(200, files[name], about | {"ETag": f'"{tag}"'})
            content: Any = {"id": NAME, "sha": commits[branch]}
            if what == "paths-info":
                content = [one for one in listed if one["path"].encode() in form[b"paths"]]
            elif what == "tree":
                start, is_deep = f"{name}/" * bool(name), "recursive=true" in url.query.lower()
                inside = (one for one in listed if one["path"].startswith(start))
                content = [one for one in inside if is_deep or "/" not in one["path"][len(start) :]]
            return self.answer(200, json.dumps(content).encode(), about)

        do_HEAD = do_POST = do_GET

        def answer(self, code: int, body: bytes, headers: Mapping[str, str]) -> None:
            self.send_response(code)
            for name, value in {**headers, "Content-Length": str(len(body))}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body * (self.command != "HEAD"))

        def log_message(self, *arguments: Any) -> None:
            pass

    with ThreadingHTTPServer((LOOPBACK, 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield f"http://{LOOPBACK}:{server.server_port}", asked
        finally:
            server.shutdown()
            thread.join()


def stay_on_loopback(event: str, arguments: tuple[Any, ...]) -> None:
    """An audit hook that keeps this process from looking up other hosts."""
    if event == "socket.getaddrinfo" and arguments[0] not in (LOOPBACK, LOOPBACK.encode()):
        print(f"{ELSEWHERE}: {arguments[0]}", file=sys.stderr)
        raise OSError(ELSEWHERE)


if __name__ == "__main__":
    sys.addaudithook(stay_on_loopback)
    from healmpi.cli.dispatch import main

    if sys.argv[1] == "each":  # several command lines in one process, which imports only once
        sys.exit(max(main(words) for words in json.loads(sys.argv[2])))
    sys.exit(main())
