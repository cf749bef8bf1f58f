// Stands in for github.com and api.github.com on loopback, and appends each request to `requests.jsonl`.
//
// GraphQL runs against GitHub's published schema with made-up values. Git and LFS go to Gitea. Like GitHub, the
// server holds an installation token to the repositories and the `contents` level that were requested for it.
const fs = require("node:fs");
const https = require("node:https");
const { randomBytes } = require("node:crypto");
const { text } = require("node:stream/consumers");
const graphql = require("graphql");

const published = JSON.parse(fs.readFileSync(`${process.env.NODE_PATH}/@octokit/graphql-schema/schema.json`));
const schema = graphql.buildClientSchema(published.data ?? published, { assumeValid: true });
const tokens = new Map([[process.env.STORED_TOKEN, { permissions: { contents: "write" } }]]);
const reaches = (token, name) => token.repositories?.includes(name.toLowerCase()) ?? true;

const FIELDS = {
  login: "acme", hasIssuesEnabled: true, viewerPermission: "WRITE", mergeStateStatus: "CLEAN", mergeable: "MERGEABLE",
  parent: null, autoMergeRequest: null, baseRefName: "main", headRefName: "topic", prefix: "refs/heads/",
};
const SCALARS = {
  Int: 1, Float: 1, Boolean: false, BigInt: "1", DateTime: "2026-01-01T00:00:00Z",
  GitTimestamp: "2026-01-01T00:00:00Z", URI: "https://github.com/acme/app/pull/1",
};

// An ID is TYPE_REPOSITORY, or Ref_REPOSITORY_BRANCH.
function lookUp(id, token) {
  const [type, repo, branch] = id.split("_");
  return schema.getType(type) && repo && reaches(token, repo) ? { type, repo, branch } : null;
}

function madeUp(type, source) {
  type = graphql.getNullableType(type);
  if (graphql.isListType(type)) return [madeUp(type.ofType, source)];
  if (graphql.isEnumType(type)) return (type.getValue("OPEN") ?? type.getValue("SUCCESS") ?? type.getValues()[0]).value;
  return graphql.isScalarType(type) ? (SCALARS[type.name] ?? "x") : source;
}

function fieldResolver(source, args, token, { fieldName, parentType, returnType }) {
  const field = `${parentType.name}.${fieldName}`;
  const { repo } = source;
  if (field === "Query.repository") return lookUp(`Repository_${args.name}`, token);
  if (field === "Query.node") return lookUp(args.id, token);
  if (field === "Query.nodes") return args.ids.map((id) => lookUp(id, token));
  if (field === "Repository.issues") return { repo, hasNextPage: !args.after };
  if (field === "CheckRun.status") return "COMPLETED";
  if (fieldName === "pageInfo") return source;
  const known = {
    ...FIELDS,
    id: `${parentType.name}_${repo}`,
    name: { Ref: source.branch ?? "main", Label: "bug" }[parentType.name] ?? repo,
    nameWithOwner: `Acme/${repo}`,
    hasNextPage: source.hasNextPage ?? false,
  };
  return fieldName in known ? known[fieldName] : madeUp(returnType, { repo });
}

function typeResolver(source, _token, _info, type) {
  const names = schema.getPossibleTypes(type).map((it) => it.name);
  return source.type ?? ["Issue", "User"].find((it) => names.includes(it)) ?? names[0];
}

async function api(request, response, token, body) {
  if (request.url === "/app/installations/2/access_tokens") {
    const issued = `ghs_${randomBytes(18).toString("hex")}`;
    tokens.set(issued, JSON.parse(body));
    return [201, { token: issued, expires_at: new Date(Date.now() + 3_600_000).toISOString() }];
  }
  if (!token) return [401, { message: "Requires authentication" }];
  if (request.url === "/graphql") {
    const { query, variables } = JSON.parse(body);
    const document = graphql.parse(query);
    // Some of gh's queries break validation rules that GitHub does not apply. The gateway's must pass all.
    const errors = query.includes("ChanceryNodes") ? graphql.validate(schema, document) : [];
    const context = { variableValues: variables, contextValue: token, rootValue: { repo: "app" } };
    return [200, errors.length ? { errors } : await graphql.execute({ schema, document, fieldResolver, typeResolver, ...context })];
  }
  const url = new URL(request.url, "https://api.github.com");
  if (url.pathname.endsWith("/issues") && url.pathname.startsWith("/repos")) {
    const page = Number(url.searchParams.get("page") ?? 1);
    if (page < 3) response.setHeader("link", `<${url.origin}/repositories/7/issues?page=${page + 1}>; rel="next"`);
    return [200, [{ number: page }]];
  }
  return [request.method === "HEAD" ? 404 : 200, {}];
}

function git(request, response, token) {
  const { authorization: _, host: __, ...headers } = request.headers;
  const name = (request.url.split("/")[2] ?? "").replace(/\.git$/, "");
  if (token && reaches(token, name)) {
    const isPush = request.url.endsWith("git-receive-pack");
    if (isPush && token.permissions.contents !== "write") return response.writeHead(403).end();
    headers.authorization = `token ${process.env.GITEA_TOKEN}`;
  }
  const options = { method: request.method, headers, ca: fs.readFileSync("ca.pem"), agent: false };
  const forwarded = https.request(`https://git.test:8444${request.url}`, options, (answer) => {
    answer.pipe(response.writeHead(answer.statusCode, answer.headers));
  });
  request.pipe(forwarded).on("error", () => response.destroy());
}

const tls = { key: fs.readFileSync("private.key"), cert: fs.readFileSync("public.crt"), keepAliveTimeout: 0 };
https.createServer(tls, async (request, response) => {
  const { method, url, headers } = request;
  const [scheme, value] = (headers.authorization ?? "").split(" ");
  const token = tokens.get(scheme === "Basic" ? atob(value).split(":")[1] : value);
  const isApi = headers.host !== "github.com";
  const body = isApi ? await text(request) : "";
  fs.appendFileSync("requests.jsonl", `${JSON.stringify({ method, url, body, token, authorized: scheme !== "" })}\n`);
  if (!isApi) return git(request, response, token);
  const [status, answer] = await api(request, response, token, body).catch((error) => [400, { message: `${error}` }]);
  response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(answer));
}).listen(443, "127.0.0.1");
