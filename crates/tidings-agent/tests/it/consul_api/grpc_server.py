"""A gRPC server with the standard health service. Usage: grpc_server.py KEY_FILE CERTIFICATE_FILE

Prints its plaintext port and its TLS port. Each line of standard input, such as NOT_SERVING, then sets the
status of the service `shop.Cart`. The server stops when standard input closes.
"""

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from grpc_health.v1 import health, health_pb2, health_pb2_grpc

servicer = health.HealthServicer()
server = grpc.server(ThreadPoolExecutor())
health_pb2_grpc.add_HealthServicer_to_server(servicer, server)
key, certificate = (Path(path).read_bytes() for path in sys.argv[1:])
plain_port = server.add_insecure_port("127.0.0.1:0")
tls_port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([(key, certificate)]))
server.start()
print(plain_port, tls_port, flush=True)
for line in sys.stdin:
    servicer.set("shop.Cart", health_pb2.HealthCheckResponse.ServingStatus.Value(line.strip()))
server.stop(grace=None).wait()
