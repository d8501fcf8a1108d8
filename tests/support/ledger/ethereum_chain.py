"""An Ethereum chain in one process (eth-tester), which answers on loopback until it is killed.

    python tests/support/ledger/ethereum_chain.py [RULES]

RULES is a version of the EVM, such as London; the default is the newest. Prints its URL and the key
of an account with money. Tests do not import these packages, which change the recursion limit of
their process.
"""

import http.server
import json
import sys

from eth.vm import forks
from eth_tester import EthereumTester, PyEVMBackend
from web3 import EthereumTesterProvider, Web3

rules = ((0, getattr(forks, f"{sys.argv[1]}VM")),) if sys.argv[1:] else None
web3 = Web3(EthereumTesterProvider(EthereumTester(PyEVMBackend(vm_configuration=rules))))
web3.middleware_onion.clear()


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        asked = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        try:
            answer = {"result": web3.manager.request_blocking(asked["method"], asked["params"])}
        except Exception as error:
            answer = {"error": {"code": -32000, "message": str(error)}}
        self.send_response(200)
        self.end_headers()
        self.wfile.write(Web3.to_json(answer | {"jsonrpc": "2.0", "id": asked["id"]}).encode())

    def log_message(self, *arguments: object) -> None:
        pass


if __name__ == "__main__":
    server = http.server.HTTPServer(("127.0.0.1", 0), Handler)
    key = web3.provider.ethereum_tester.backend.account_keys[0]
    print(f"http://127.0.0.1:{server.server_port}", key.to_hex(), flush=True)
    server.serve_forever()
