# Before any test imports gRPC, as in a daemon: it turns off gRPC's fork handlers.
import kybern  # noqa: F401
