// The GraphQL API of github.py: runs queries against GitHub's published schema, with made-up values.
// Each line of the input is {body, token, head}, and each line of the output is [status, response].
const fs = require("node:fs");
const readline = require("node:readline");
const graphql = require("graphql");

const published = JSON.parse(fs.readFileSync(`${process.env.NODE_PATH}/@octokit/graphql-schema/schema.json`));
const schema = graphql.buildClientSchema(published.data ?? published, { assumeValid: true });
const reaches = (token, name) => token.repositories?.includes(name.toLowerCase()) ?? true;

const FIELDS = {
  login: "acme", hasIssuesEnabled: true, viewerPermission: "WRITE", mergeStateStatus: "CLEAN", mergeable: "MERGEABLE",
  parent: null, autoMergeRequest: null, baseRefName: "main", headRefName: "topic", prefix: "refs/heads/",
};
const SCALARS = {
  Int: 1, Float: 1, Boolean: false, BigInt: "1", DateTime: "2026-01-01T00:00:00Z",
  GitTimestamp: "2026-01-01T00:00:00Z", URI: "https://github.com/acme/app/pull/1",
};

// The repository of the issues to which an issue links, by its number.
const LINKED = { 2: "secret", 3: "app" };
const LINKS = /^Issue\.(parent|subIssues|blockedBy|closedByPullRequestsReferences)$/;
// Legacy IDs are the base64 of `05:Issue` and a database ID.
const LEGACY = { [btoa("05:Issue1")]: "Issue_app", [btoa("05:Issue2")]: "Issue_secret" };

// An ID is TYPE_REPOSITORY, Ref_REPOSITORY_BRANCH or Issue_REPOSITORY_NUMBER.
function lookUp(id, token) {
  const [type, repo, branch] = (LEGACY[id] ?? id).split("_");
  return schema.getType(type) && repo && reaches(token, repo) ? { type, repo, branch, number: branch } : null;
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
  if (args.input?.expectedHeadOid && args.input.expectedHeadOid !== FIELDS.headRefOid) throw new Error("Head branch was modified");
  if (field === "Query.node") return lookUp(args.id, token);
  if (field === "Query.nodes") return args.ids.map((id) => lookUp(id, token));
  if (field === "Repository.issues") return { repo, hasNextPage: !args.after };
  if (field === "Repository.issue") return { repo, number: args.number };
  if (LINKS.test(field) && source.number in LINKED) return { repo: LINKED[source.number] };
  if (field === "ActorConnection.nodes") return [{ repo }, { repo, type: "Bot" }];
  if (field === "Bot.login") return "copilot-swe-agent";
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

function execute({ body, token, head }) {
  FIELDS.headRefOid = head;
  const { query, variables } = JSON.parse(body);
  const document = graphql.parse(query);
  // Some of gh's queries break validation rules that GitHub does not apply. The gateway's must pass all.
  const errors = query.includes("ChanceryNodes") ? graphql.validate(schema, document) : [];
  const context = { variableValues: variables, contextValue: token, rootValue: { repo: "app" } };
  return errors.length ? { errors } : graphql.executeSync({ schema, document, fieldResolver, typeResolver, ...context });
}

readline.createInterface({ input: process.stdin }).on("line", (line) => {
  try {
    console.log(JSON.stringify([200, execute(JSON.parse(line))]));
  } catch (error) {
    console.log(JSON.stringify([400, { message: `${error}` }]));
  }
});
