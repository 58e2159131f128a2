"""Machines for tests: network namespaces with addresses of their own, and an ssh server in each.

Needs Linux, root, `ip` and `sshd`; `MISSING` says what is not there.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

SSHD = shutil.which("sshd") or shutil.which("sshd", path="/usr/sbin")

SERVER = """\
Port 22
ListenAddress 0.0.0.0
HostKey {folder}/host_key
AuthorizedKeysFile {folder}/user_key.pub
PidFile none
StrictModes no
UsePAM no
PasswordAuthentication no
PermitRootLogin yes
MaxStartups 100
"""

FIREWALL = """\
table inet filter {{
    chain input {{
        type filter hook input priority 0
        ct state established,related accept
        iif lo accept
        tcp dport {{ {ports} }} accept
        meta l4proto tcp {verdict}
    }}
}}
"""

TRANSLATION = """\
table ip nat {{
    chain prerouting {{
        type nat hook prerouting priority -100
        tcp dport 1024-65535 dnat to {address}
    }}
    chain postrouting {{
        type nat hook postrouting priority 100
        masquerade
    }}
}}
"""

CLIENT = """\
Host node*
    HostName %h.invalid
Host *
    IdentityFile {folder}/user_key
    IdentitiesOnly yes
    UserKnownHostsFile {folder}/known_hosts
    StrictHostKeyChecking yes
    LogLevel ERROR
"""

RECORDER = """\
import socket, sys
tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))  # every protocol
tap.setsockopt(socket.SOL_SOCKET, 33, 2**26)  # SO_RCVBUFFORCE, so that no packet is dropped
with open(sys.argv[1], "wb", buffering=0) as file:
    print(flush=True)
    while True:
        file.write(tap.recv(2**17))
"""


def missing() -> str:
    """Return what these machines need and is not there."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "needs Linux and root, for network namespaces"
    if not shutil.which("ip") or SSHD is None or not shutil.which("ssh") or not shutil.which("nft"):
        return "needs ip, ssh, sshd and nft (packages iproute2, openssh-server and nftables)"
    made = subprocess.run(["ip", "netns", "add", f"try{os.getpid()}"], capture_output=True, check=False)
    subprocess.run(["ip", "netns", "del", f"try{os.getpid()}"], capture_output=True, check=False)
    return "" if made.returncode == 0 else "needs network namespaces, which this system does not allow"


class Machines:
    """Machines 1 to `number`, called node1 and so on, with the addresses 10.98.0.1, ...; the first can log in to all.

    Args:
        folder: an empty folder, in which commands run.
        number: how many.
    """

    def __init__(self, folder: Path, number: int) -> None:
        self.folder, self._number = folder, number
        self._names = [f"psgdsim{os.getpid()}-{i}" for i in range(number + 1)]  # 0 is the switch
        self._processes: list[subprocess.Popen] = []

    def __enter__(self) -> Machines:
        try:
            self._connect()
            self._let_in()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._processes:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        for name in self._names:
            subprocess.run(["ip", "netns", "del", name], capture_output=True, check=False)

    def _connect(self) -> None:
        switch = self._names[0]
        for name in self._names:
            _ip("netns", "add", name)
            _ip("-n", name, "link", "set", "lo", "up")
        _ip("-n", switch, "link", "add", "bridge", "type", "bridge")
        _ip("-n", switch, "link", "set", "bridge", "up")
        for i, name in enumerate(self._names[1:], 1):
            _ip("-n", name, "link", "add", "eth0", "type", "veth", "peer", "name", f"port{i}", "netns", switch)
            _ip("-n", name, "addr", "add", f"10.98.0.{i}/24", "dev", "eth0")
            _ip("-n", name, "link", "set", "eth0", "up")
            _ip("-n", switch, "link", "set", f"port{i}", "master", "bridge", "up")

    def _let_in(self) -> None:
        """Start the ssh servers, and give the first machine an ssh that knows them."""
        keys = self.folder / "keys"
        (keys / "bin").mkdir(parents=True)
        for name in ("host_key", "user_key"):
            subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", keys / name], check=True)
        (keys / "sshd_config").write_text(SERVER.format(folder=keys))
        names = [f"Host node{i}\n    HostName 10.98.0.{i}\n" for i in range(1, self._number + 1)]
        (keys / "ssh_config").write_text("".join(names) + CLIENT.format(folder=keys))
        (keys / "known_hosts").write_text(f"* {(keys / 'host_key.pub').read_text()}")
        wrapper = keys / "bin" / "ssh"
        wrapper.write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {keys}/ssh_config "$@"\n')
        wrapper.chmod(0o755)
        Path("/run/sshd").mkdir(exist_ok=True)
        for i in range(1, self._number + 1):
            self.start(i, str(SSHD), "-D", "-e", "-f", str(keys / "sshd_config"), stdout=subprocess.DEVNULL)
            self._await_ssh(i)

    def _await_ssh(self, i: int) -> None:
        end = time.monotonic() + 30
        while (
            subprocess.run([*self._within(i), "ss", "-ltnH", "sport = 22"], capture_output=True, check=True).stdout
            == b""
        ):
            assert time.monotonic() < end, "sshd does not listen"
            time.sleep(0.05)

    def _within(self, i: int) -> list[str]:
        return ["ip", "netns", "exec", self._names[i]]

    def start(self, i: int, *command: str, **options: object) -> subprocess.Popen:
        """Start a command on a machine."""
        path = f"{self.folder / 'keys' / 'bin'}:{os.environ['PATH']}"
        settings = {
            "cwd": self.folder,
            "stdin": subprocess.DEVNULL,
            "stdout": subprocess.PIPE,
            "stderr": subprocess.STDOUT,
            **options,
        }
        process = subprocess.Popen(
            [*self._within(i), "setpriv", "--pdeathsig", "KILL", *command],  # should the tests be killed
            env={**os.environ, "PATH": path},
            start_new_session=True,
            text=True,
            **settings,
        )
        self._processes.append(process)
        return process

    def processes(self, i: int) -> list[str]:
        """Return the command lines of what runs on a machine, its ssh server aside."""
        pids = subprocess.run(["ip", "netns", "pids", self._names[i]], capture_output=True, text=True, check=True)
        lines = []
        for pid in pids.stdout.split():
            with contextlib.suppress(OSError):
                lines.append(Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ").decode())
        return [line for line in lines if line and "sshd" not in line]

    def sent_nbytes(self) -> int:
        """Return what all machines have sent so far, by the counters of their network cards."""
        counter = ["cat", "/sys/class/net/eth0/statistics/tx_bytes"]
        return sum(int(subprocess.check_output([*self._within(i + 1), *counter])) for i in range(self._number))

    @contextlib.contextmanager
    def recorded(self, file: Path) -> Iterator[None]:
        """Write every packet that crosses the switch to a file."""
        recorder = self.start(0, sys.executable, "-c", RECORDER, str(file))
        try:
            assert recorder.stdout.readline() == "\n"
            yield
        finally:
            recorder.kill()
            recorder.communicate()

    def translate(self, i: int, other: int) -> None:
        """Let another machine answer at a machine's address, except to ssh."""
        forwarding = "echo 1 > /proc/sys/net/ipv4/ip_forward"
        subprocess.run([*self._within(i), "sh", "-c", forwarding], check=True)
        rules = TRANSLATION.format(address=f"10.98.0.{other}")
        subprocess.run([*self._within(i), "nft", "-f", "-"], input=rules, text=True, check=True)

    def close(self, i: int, verdict: str, *ports: int) -> None:
        """Give a machine a firewall that lets in ssh and some ports; others get a verdict of nftables, such as drop."""
        rules = FIREWALL.format(ports=", ".join(map(str, (22, *ports))), verdict=verdict)
        subprocess.run([*self._within(i), "nft", "-f", "-"], input=rules, text=True, check=True)

    def reopen(self, i: int) -> None:
        """Remove a machine's firewall, if it has one."""
        rules = "add table inet filter; delete table inet filter"
        subprocess.run([*self._within(i), "nft", rules], check=True)

    @contextlib.contextmanager
    def unplugged(self, i: int) -> Iterator[None]:
        """Cut a machine off for a while."""
        _ip("-n", self._names[0], "link", "set", f"port{i}", "down")
        yield
        _ip("-n", self._names[0], "link", "set", f"port{i}", "up")

    @contextlib.contextmanager
    def parted(self, i: int, other: int) -> Iterator[None]:
        """Cut two machines off from each other for a while; both still reach the rest."""

        def isolate(state: str) -> None:
            for port in (f"port{i}", f"port{other}"):
                _ip("-n", self._names[0], "link", "set", port, "type", "bridge_slave", "isolated", state)

        isolate("on")
        yield
        isolate("off")


def _ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True)
