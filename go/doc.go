// Package chancery mints and verifies the tokens of a Chancery cluster.
//
// An agent creates a [Client] from its profile directory. It calls [Client.Mint] for one token,
// or uses a [TokenSource], which renews tokens and adds them to gRPC and HTTP requests.
//
// A service creates a [Verifier], which follows the cluster's revocations and checks tokens
// without calling a node. [Verifier.Protect] and [Verifier.ServerOptions] put it in front of
// HTTP handlers and gRPC services.
//
// The package logs to [log/slog.Default]. The generated stubs of the whole API are in chancery/v1.
package chancery
