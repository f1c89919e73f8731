"""A participant on Python's grpcio with default options, as a service of another language would be.

It votes Yes and acknowledges. Prints its port, and exits at EOF on standard input.
"""

import pathlib
import sys
import tempfile
from concurrent import futures

import grpc
from grpc_tools import protoc

PROTO = pathlib.Path(__file__).resolve().parents[3] / "proto"


def generate(folder):
    """Generates the code for unanimo.proto. grpcio-tools brings its own protoc."""
    arguments = ["protoc", f"-I{PROTO}", f"--python_out={folder}", f"--grpc_python_out={folder}"]
    if protoc.main([*arguments, "unanimo/v1/unanimo.proto"]) != 0:
        sys.exit("cannot generate code for unanimo/v1/unanimo.proto")
    sys.path.insert(0, folder)


def sender(request):
    return {
        "cluster": request.cluster,
        "transaction": request.transaction,
        "participant": request.participant,
    }


def main():
    with tempfile.TemporaryDirectory() as folder:
        generate(folder)
        from unanimo.v1 import unanimo_pb2 as wire
        from unanimo.v1 import unanimo_pb2_grpc as services

    class Participant(services.ParticipantServicer):
        def Prepare(self, request, context):
            # The generation under which the test registers this participant.
            return wire.PrepareReply(yes=wire.PrepareReply.Yes(generation=1, position=1), **sender(request))

        def Commit(self, request, context):
            return wire.CommitReply(**sender(request))

        def Abort(self, request, context):
            return wire.AbortReply(**sender(request))

    server = grpc.server(futures.ThreadPoolExecutor(max_workers=4))
    services.add_ParticipantServicer_to_server(Participant(), server)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    print(port, flush=True)
    sys.stdin.read()
    server.stop(None)


main()
