"""The certificate authority of the tests' servers. It needs openssl."""

from collections.abc import Iterable

from harness.processes import run

# The servers' certificate and key. MinIO requires these names.
CERTIFICATE, KEY = "public.crt", "private.key"


def create_certificates(hosts: Iterable[str]) -> None:
    """Writes a new root to ca.pem, and one certificate for all the hosts."""
    # The expiry drill moves the clock forward by more than a year.
    request = "openssl req -x509 -days 3650 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    run(f"{request} -subj /CN=ca -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign")
    names = ",".join(f"DNS:{host}" for host in hosts)
    run(
        f"{request} -subj /CN=server -keyout {KEY} -out {CERTIFICATE} -CA ca.pem -CAkey ca.key "
        f"-addext basicConstraints=CA:FALSE -addext subjectAltName={names}"
    )
