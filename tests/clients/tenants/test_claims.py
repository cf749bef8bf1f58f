"""MinIO and Vault trust the cluster as an OIDC issuer, and grant access by custom claims."""

import json
import os
import shutil
import unittest
from pathlib import Path
from typing import Any

import boto3  # type: ignore[import-untyped, import-not-found, unused-ignore]
import httpx
from botocore.config import Config  # type: ignore[import-untyped, import-not-found, unused-ignore]
from botocore.exceptions import ClientError  # type: ignore[import-untyped, import-not-found, unused-ignore]
from deployment import ISSUER, ROOT, TENANTS, claims_of, deploy, mint, register, suspended
from harness.cluster import chancery
from harness.processes import run, serve

S3, VAULT = "http://127.0.0.1:9000", "http://127.0.0.1:8200"
PASSWORD = "known-to-the-test"


def setUpModule() -> None:
    deploy()
    register("archivist", f"{S3} s3:write s3:status bearer", f"{VAULT} secrets:read secrets:list bearer")


class Minio(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        chancery(f"audience put {S3} --claim 'policy={{tenant}}-rw scope=s3:write' --until nodes")
        Path("minio-certs/CAs").mkdir(parents=True)
        shutil.copy(ROOT, "minio-certs/CAs")
        settings = (
            f"MINIO_BROWSER=off MINIO_UPDATE=off MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD={PASSWORD} "
            f"MINIO_IDENTITY_OPENID_CONFIG_URL={ISSUER}/.well-known/openid-configuration "
            f"MINIO_IDENTITY_OPENID_CLIENT_ID={S3}"
        )
        serve(
            "minio",
            f"env {settings} minio server --address 127.0.0.1:9000 --certs-dir minio-certs minio",
            "Docs:",
        )
        os.environ |= {"MC_HOST_s3": S3.replace("//", f"//admin:{PASSWORD}@"), "MC_UPDATE": "off"}
        for tenant in TENANTS:
            statement = {"Effect": "Allow", "Action": "s3:*", "Resource": f"arn:aws:s3:::{tenant}/*"}
            Path("policy.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
            run(f"mc mb s3/{tenant} && mc admin policy create s3 {tenant}-rw policy.json")

    def assume_role(self, token: str) -> Any:  # noqa: ANN401
        options = {"endpoint_url": S3, "region_name": "us-east-1"}
        # MinIO uses the token's `policy` claim only if the request has no RoleArn. boto3 requires a RoleArn,
        # so turn off its parameter validation.
        sts = boto3.client("sts", config=Config(parameter_validation=False), **options)
        keys = sts.assume_role_with_web_identity(WebIdentityToken=token)["Credentials"]
        assert keys["Expiration"].timestamp() <= claims_of(token)["exp"]
        return boto3.Session(keys["AccessKeyId"], keys["SecretAccessKey"], keys["SessionToken"]).client(
            "s3", **options
        )

    def test_each_tenant_reaches_only_its_bucket(self) -> None:
        for tenant, other in TENANTS, reversed(TENANTS):
            s3 = self.assume_role(mint("archivist", S3, "s3:write", tenant))
            s3.put_object(Bucket=tenant, Key="report", Body=tenant)
            assert s3.get_object(Bucket=tenant, Key="report")["Body"].read().decode() == tenant
            for operation in s3.put_object, s3.get_object:
                with self.assertRaisesRegex(ClientError, "AccessDenied"):
                    operation(Bucket=other, Key="report")

    def test_a_suspension_blocks_new_tokens_but_not_an_existing_s3_session(self) -> None:
        s3 = self.assume_role(mint("archivist", S3, "s3:write", "acme"))
        with suspended("tenant acme"):
            with self.assertRaisesRegex(AssertionError, "TENANT_SUSPENDED"):
                mint("archivist", S3, "s3:write", "acme")
            s3.put_object(Bucket="acme", Key="late")

    def test_a_token_without_the_scope_or_a_tenant_gets_no_policy(self) -> None:
        for token in mint("archivist", S3, "s3:status", "acme"), mint("archivist", S3, "s3:write"):
            assert "policy" not in claims_of(token)
            with self.assertRaisesRegex(ClientError, "policy claim missing"):
                self.assume_role(token)


def vault(path: str, token: str = PASSWORD, /, **body: object) -> Any:  # noqa: ANN401
    headers = {"X-Vault-Token": token}
    answer = httpx.request(
        "POST" if body else "GET", f"{VAULT}/v1/{path}", headers=headers, json=body or None
    )
    assert answer.is_success or token != PASSWORD, answer.text
    return answer.json() if answer.content else None


def log_in(role: str, tenant: str, scope: str = "secrets:read") -> Any:  # noqa: ANN401
    return vault("auth/jwt/login", "", role=role, jwt=mint("archivist", VAULT, scope, tenant))


def readable_after_both_log_in(role: str) -> list[list[str]]:
    """Logs both tenants in to Vault. Returns, for each session, the tenants whose secrets it can read."""
    sessions = [log_in(role, tenant)["auth"]["client_token"] for tenant in TENANTS]
    return [[it for it in TENANTS if "data" in vault(f"secret/data/{it}", session)] for session in sessions]


class Vault(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        claims = "--claim 'access=secrets scope=secrets:read'"
        claims += " --claim 'groups[]=agents' --claim 'groups[]={tenant}-readers'"
        chancery(f"audience put {VAULT} {claims} --until nodes")
        serve("vault", f"vault server -dev -dev-no-store-token -dev-root-token-id={PASSWORD}", "Root Token")
        vault("sys/auth/jwt", type="jwt")
        vault("auth/jwt/config", oidc_discovery_url=ISSUER, oidc_discovery_ca_pem=ROOT.read_text())
        role = {"role_type": "jwt", "bound_audiences": VAULT, "groups_claim": "groups"}
        # Vault's sessions ignore a suspension, and last 32 days by default, so limit them to five minutes.
        role |= {"token_ttl": "5m", "token_max_ttl": "5m"}
        bound = {"access": "secrets", "groups": "agents"}
        for user in "tenant", "sub":
            vault(f"auth/jwt/role/by-{user}", **role, bound_claims=bound, user_claim=user)
        accessor = vault("sys/auth")["jwt/"]["accessor"]
        for name in TENANTS:
            vault(f"secret/data/{name}", data={"key": "made up"})
            vault(f"sys/policy/{name}", policy=f'path "secret/data/{name}" {{ capabilities = ["read"] }}')
            group = vault("identity/group", name=name, type="external", policies=[name])["data"]["id"]
            vault("identity/group-alias", name=f"{name}-readers", mount_accessor=accessor, canonical_id=group)

    def test_the_groups_claim_gives_each_tenant_access_to_only_its_own_secrets(self) -> None:
        assert readable_after_both_log_in("by-tenant") == [["acme"], ["globex"]]

    def test_sub_as_vaults_user_claim_mixes_up_the_tenants_of_a_shared_agent(self) -> None:
        # With `sub` as the user claim, both tenants' logins are one Vault user. Vault stores groups per user,
        # so the later login (globex) also replaces the groups of acme's session.
        assert readable_after_both_log_in("by-sub") == [["globex"], ["globex"]]

    def test_vault_refuses_a_token_whose_scope_does_not_add_the_required_claim(self) -> None:
        [error] = log_in("by-tenant", "acme", "secrets:list")["errors"]
        assert 'claim "access" is missing' in error
