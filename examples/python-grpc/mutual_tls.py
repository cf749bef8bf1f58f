"""Loads the keys in an agent's or a service's profile directory."""

from pathlib import Path

import grpc


def credentials(profile: Path) -> grpc.ChannelCredentials:
    return grpc.ssl_channel_credentials(
        root_certificates=(profile / "root.pem").read_bytes(),
        private_key=(profile / "identity.key").read_bytes(),
        certificate_chain=(profile / "identity.pem").read_bytes(),
    )
