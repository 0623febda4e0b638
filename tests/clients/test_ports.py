import socket
import unittest

from ports import free_ports


def ephemeral_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


class ReservedPorts(unittest.TestCase):
    def test_reserved_port_is_not_assigned_to_another_socket(self):
        reserved = set(free_ports(200))
        assigned = {ephemeral_port() for _ in range(5000)}
        self.assertEqual(len(reserved), 200)
        self.assertEqual(reserved & assigned, set())

    def test_server_starts_and_restarts_on_a_reserved_port(self):
        (port,) = free_ports(1)
        address = ("127.0.0.1", port)
        for _ in range(2):
            self.assertRaises(ConnectionRefusedError, socket.create_connection, address)
            with socket.create_server(address), socket.create_connection(address) as client:
                self.assertEqual(client.getpeername(), address)
