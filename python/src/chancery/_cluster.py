"""Where a cluster is, and the credential with which a program authenticates to it."""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from ._direct import Checker, Direct
from ._endpoint import Endpoint
from ._files import Source, is_pem, pem, read, read_settings
from ._minting import Minter
from ._nodes import Nodes
from ._platform import PlatformToken
from ._reuse import Reuse, ReuseStats
from ._signing import assertion, private_key


class Cluster:
    """A cluster that `Auth` and `protect` reach directly, without a workload agent.

    Create one for each program: it holds the connections and the cached tokens. It needs exactly
    one credential, and reads its files again when they change.

    Args:
        urls: The nodes or a load balancer. The default is the endpoints of `profile` or `platform`.
        profile: The profile directory of an agent or a service.
        key: A private key, as PEM text or a path. It needs `client_id`.
        client_id: The name of the agent or service that `key` is registered for.
        platform: An access file from `chancery platform access`.
        platform_token: The file with an identity provider's token, or a function that returns it.
            The function's token is reused until it nears expiry or is refused. With `platform`,
            this replaces the access file's `token_file`.
        root: The trusted roots, as PEM text or a path. The default is those of `profile` or
            `platform`, or else the system's.
        reuse: Let a service reuse a node's verdict on a token, for as long as the node promises to
            report a revocation. Do not use it where a process is frozen between requests.
    """

    def __init__(
        self,
        urls: str | Iterable[str] = (),
        *,
        profile: Source | None = None,
        key: Source | None = None,
        client_id: str | None = None,
        platform: Source | None = None,
        platform_token: Source | Callable[[], str] | None = None,
        root: Source | None = None,
        reuse: bool = False,
    ) -> None:
        if sum(map(bool, (profile, key, platform or platform_token))) != 1:
            raise ValueError("a Cluster needs one of profile, key, platform and platform_token")
        if bool(key) != bool(client_id):
            raise ValueError("pass key and client_id (CHANCERY_CLIENT_ID) together")
        if root == "":
            raise ValueError("root is empty: pass the trusted roots, or omit it")
        self._key, self._client_id, self._platform = key, client_id or "", platform
        self._identity: tuple[Path, ...] = ()
        settings: dict[str, Any] = {}
        if profile:
            directory = Path(profile).absolute()
            settings = read_settings(directory / "client.toml", "root", "identity")
            root, identity = root or directory / settings["root"], directory / settings["identity"]
            has_crt = identity.with_suffix(".crt").exists()
            self._identity = identity.with_suffix(".crt" if has_crt else ".pem"), identity
        elif platform:
            if str(platform).startswith("eyJ"):
                raise ValueError("platform (CHANCERY_PLATFORM) must be an access file, not a token")
            settings = read_settings(platform, "root", *([] if platform_token else ["token_file"]))
            platform_token = platform_token or Path(settings["token_file"]).absolute()
        elif key:
            private_key(pem(key, "PRIVATE KEY", "key"))
        self._root = root
        self._platform_token = (
            PlatformToken(platform_token) if callable(platform_token) else platform_token
        )
        listed = urls.split(",") if isinstance(urls, str) else urls
        endpoints = [it if "://" in it else f"https://{it}" for it in settings.get("endpoints", ())]
        files = [it for it in (root or platform, *self._identity) if it and not is_pem(it)]
        self._nodes = Nodes([it.strip() for it in listed if it] or endpoints, self._tls, files)
        self._minter = Minter(self._nodes, self._credential)
        self._direct = Direct(self._nodes, self._minter, has_certificate=bool(self._identity))
        self._direct.reuse = Reuse(self._direct) if reuse else None

    @classmethod
    def from_env(cls, *, reuse: bool = False) -> Cluster:
        """Use the first of `CHANCERY_KEY`, `CHANCERY_PLATFORM` and `CHANCERY_PROFILE` that is set.

        A key needs `CHANCERY_CLIENT_ID` and `CHANCERY_URL`. `CHANCERY_ROOT` overrides the roots.
        """
        env = os.environ.get
        urls, root = env("CHANCERY_URL", ""), env("CHANCERY_ROOT") or None
        if key := env("CHANCERY_KEY"):
            return cls(urls, root=root, reuse=reuse, key=key, client_id=env("CHANCERY_CLIENT_ID"))
        if platform := env("CHANCERY_PLATFORM"):
            return cls(urls, root=root, reuse=reuse, platform=platform)
        if profile := env("CHANCERY_PROFILE"):
            return cls(urls, root=root, reuse=reuse, profile=profile)
        raise ValueError("set one of CHANCERY_KEY, CHANCERY_PLATFORM and CHANCERY_PROFILE")

    def reuse_stats(self) -> ReuseStats:
        """The hits and misses of this process. Both are zero without `reuse`."""
        reuse = self._direct.reuse
        return ReuseStats(reuse.hits, reuse.misses) if reuse else ReuseStats()

    def __repr__(self) -> str:
        return f"Cluster({self._nodes.name!r})"

    def _tls(self) -> ssl.SSLContext:
        source = self._root or (self._platform and read_settings(self._platform, "root")["root"])
        roots = pem(source, "CERTIFICATE", "root certificate") if source else None
        try:
            context = ssl.create_default_context(cadata=roots)
            if self._identity:
                context.load_cert_chain(self._identity[0], self._identity[1], password="")
        except OSError as error:
            files = "".join(f", {it}" for it in self._identity)
            raise ValueError(f"cannot use the root certificate{files}: {error}") from None
        return context

    def _credential(
        self, issuer: str, is_exchange: bool, not_before: float, deadline: float
    ) -> dict[str, str]:
        """The form parameters that authenticate one token request."""
        if self._key:
            token = assertion(pem(self._key, "PRIVATE KEY", "key"), self._client_id, issuer)
        elif isinstance(self._platform_token, PlatformToken):
            token = self._platform_token.get(not_before, deadline)
        elif self._platform_token:
            token = read(self._platform_token, "platform's token")
        else:
            return {}
        if not self._key and not is_exchange:
            # The identity provider's token is the grant (RFC 7523 §2.1).
            return {"grant_type": "urn:ietf:params:oauth:grant-type:jwt-bearer", "assertion": token}
        kind = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
        return {"client_assertion_type": kind, "client_assertion": token}


def checker(socket: str | os.PathLike[str] | None, cluster: Cluster | None) -> Checker:
    if cluster is not None and not isinstance(cluster, Cluster):
        raise TypeError("cluster must be a chancery.Cluster, such as Cluster.from_env()")
    if cluster and socket:
        raise ValueError("pass either cluster or socket: a cluster needs no workload agent")
    return cluster._direct if cluster else Endpoint.at(socket)
