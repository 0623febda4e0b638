"""Loopback ports that stay reserved until this process ends."""

import socket

_reservations: list[socket.socket] = []


def free_ports(count: int) -> list[int]:
    """Returns ports that Linux assigns to no other socket, even while their server is down.

    A reservation is bound but does not listen. A server with SO_REUSEADDR can therefore still
    listen on the port, and connections are refused while that server is down.
    """
    reservations = [socket.socket() for _ in range(count)]
    for reservation in reservations:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
    _reservations.extend(reservations)
    return [reservation.getsockname()[1] for reservation in reservations]
