"""moto on loopback with signature checking on, behind the check that AWS makes of a web identity token.

aws_server.py PORT CERTIFICATE_FILE KEY_FILE ISSUER AUDIENCE PUBLISHED_DIRECTORY

It appends a line of JSON to `requests.jsonl` for each request, and to `sessions.jsonl` for each session.
"""

import json
import sys
from collections.abc import Callable
from io import BytesIO
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import jwt
from botocore.auth import SigV4Auth  # type: ignore[import-untyped]
from botocore.awsrequest import AWSRequest  # type: ignore[import-untyped]
from botocore.credentials import Credentials  # type: ignore[import-untyped]
from moto.core.authorization import enable_iam_authentication
from moto.core.models import DEFAULT_ACCOUNT_ID as ACCOUNT
from moto.iam.models import iam_backends
from moto.moto_server.werkzeug_app import DomainDispatcherApplication, MotoRequestHandler, create_backend_app
from werkzeug import Request, Response
from werkzeug.serving import run_simple
from werkzeug.test import Client

port, certificate, key, issuer, audience, published = sys.argv[1:]
moto: Callable[..., Any] = DomainDispatcherApplication(create_backend_app)

# The role may do everything, so only the gateway can refuse a call.
EVERYTHING = json.dumps(
    {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "*", "Resource": "*"}]}
)
iam = iam_backends[ACCOUNT]["aws"]
role = iam.create_role("agents", EVERYTHING, "/", None, "", [], None)
iam.put_role_policy("agents", "everything", EVERYTHING)
iam.create_user("us-east-1", "federation")
iam.put_user_policy("federation", "everything", EVERYTHING)
federation = iam.create_access_key("federation")


def record(file: str, **fields: object) -> None:
    with Path(file).open("a") as lines:
        lines.write(json.dumps(fields) + "\n")


def document(url: str) -> dict[str, Any]:
    """What a web server at the issuer's URL would return."""
    if not url.startswith(f"{issuer}/"):
        raise jwt.InvalidIssuerError(f"{url} is not published")
    return dict(json.loads((Path(published) / url.removeprefix(f"{issuer}/")).read_text()))


def verify(token: str) -> dict[str, Any]:
    """https://docs.aws.amazon.com/IAM/latest/UserGuide/id_roles_providers_create_oidc.html."""
    discovery = document(f"{issuer}/.well-known/openid-configuration")
    if discovery["issuer"] != issuer or "ES256" not in discovery["id_token_signing_alg_values_supported"]:
        raise jwt.InvalidIssuerError("the discovery document does not fit")
    public_key = jwt.PyJWKSet.from_dict(document(discovery["jwks_uri"]))[
        jwt.get_unverified_header(token)["kid"]
    ]
    return jwt.decode(
        token, public_key, ["ES256"], {"require": ["sub", "iat", "exp"]}, issuer=issuer, audience=audience
    )


def assume_role_with_web_identity(request: Request) -> Response:
    """Verifies the token, then signs the call as an IAM user, because moto rejects unsigned calls."""
    token = request.values["WebIdentityToken"]
    try:
        claims = verify(token)
    except (jwt.PyJWTError, KeyError, OSError) as error:
        fields = f"<Type>Sender</Type><Code>InvalidIdentityToken</Code><Message>{error}</Message>"
        return Response(f"<ErrorResponse><Error>{fields}</Error></ErrorResponse>", 400, mimetype="text/xml")
    assert request.values["RoleArn"] == role.arn
    headers = {"Host": request.host, "Content-Type": "application/x-www-form-urlencoded"}
    signed = AWSRequest("POST", request.base_url, headers, request.values.to_dict())
    credentials = Credentials(federation.access_key_id, federation.secret_access_key)
    SigV4Auth(credentials, "sts", "us-east-1").add_auth(signed)
    response = Client(moto).post(request.base_url, headers=dict(signed.headers), data=signed.body)
    issued = ElementTree.fromstring(response.data).findall(".//{*}Credentials/*")
    session = {field.tag.rpartition("}")[2]: field.text for field in issued}
    record(
        "sessions.jsonl", **session, name=request.values["RoleSessionName"], sub=claims["sub"], token=token
    )
    return Response(response.data, response.status, mimetype="text/xml")


@Request.application
def application(request: Request) -> Any:  # noqa: ANN401
    action = None
    if request.mimetype == "application/x-www-form-urlencoded":
        body = request.get_data()
        action = request.values.get("Action")
        request.environ["wsgi.input"] = BytesIO(body)
    record(
        "requests.jsonl", method=request.method, host=request.host, target=request.full_path, action=action
    )
    return assume_role_with_web_identity(request) if action == "AssumeRoleWithWebIdentity" else moto


with enable_iam_authentication():
    run_simple(
        "127.0.0.1",
        int(port),
        application,
        threaded=True,
        ssl_context=(certificate, key),
        request_handler=MotoRequestHandler,
    )
