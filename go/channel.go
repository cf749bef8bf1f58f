package chancery

import (
	"context"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/attributes"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/protobuf/proto"

	pb "chancery/v1"
)

// channel is a gRPC channel to one address, whose connection can be replaced.
type channel struct {
	*grpc.ClientConn
	address     string
	resolver    *manual.Resolver          // Passes the host name to the dialer unresolved.
	connectedAt atomic.Pointer[time.Time] // Nil until a connection has completed its handshake.
	reconnects  atomic.Int64              // Since the last successful response.
	mints       minter
}

func newChannel(address string, d *dialer, options []grpc.DialOption) (_ *channel, err error) {
	c := &channel{address: address, resolver: manual.NewBuilderWithScheme("node")}
	c.resolver.InitialState(resolver.State{Addresses: []resolver.Address{{Addr: address}}})
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		c.connectedAt.Store(nil)
		conn, err := d.dial(ctx, address)
		if now := time.Now(); err == nil {
			c.connectedAt.Store(&now)
		}
		return conn, err
	}
	// The dialer ignores HTTPS_PROXY, which `chancery agent run` sets for outside APIs.
	options = append(slices.Clip(options), grpc.WithContextDialer(dial), grpc.WithResolvers(c.resolver))
	c.ClientConn, err = grpc.NewClient("node:///"+address, options...)
	c.mints.conn, c.mints.idleTimeout = c.ClientConn, mintStreamIdle
	return c, err
}

// attempt makes a unary call once. A mint may use a shared stream instead.
func (c *channel) attempt(ctx context.Context, method string, request, response proto.Message) error {
	mint, isMint := request.(*MintRequest)
	if token, ok := response.(*pb.MintResponse); isMint && ok {
		return c.mints.mint(ctx, mint, token)
	}
	return c.Invoke(ctx, method, request, response)
}

// Close ends the channel's calls and streams.
func (c *channel) Close() error {
	defer c.mints.close()
	return c.ClientConn.Close()
}

// reconnect gives later calls a new connection, after an attempt that started at began has failed.
// Calls in flight continue on the old connection.
//
// It keeps a connection that is newer than the attempt: the attempt either used an earlier
// connection, or may have timed out only because it waited for the handshake.
func (c *channel) reconnect(began time.Time) {
	// The minimum age doubles from 1 to 32 seconds while reconnecting does not help, so that clients
	// do not flood a failing cluster with handshakes.
	minAge := time.Second << (min(max(c.reconnects.Load(), 1), 6) - 1)
	at := c.connectedAt.Load()
	if at == nil || at.After(began) || time.Since(*at) < minAge || !c.connectedAt.CompareAndSwap(at, nil) {
		return
	}
	c.reconnects.Add(1)
	// gRPC treats an address with different attributes as a different server, and connects again.
	address := resolver.Address{Addr: c.address, Attributes: attributes.New("replaces", at)}
	c.resolver.UpdateState(resolver.State{Addresses: []resolver.Address{address}})
}

// succeeded records a successful response, which resets the backoff of reconnect.
func (c *channel) succeeded() { c.reconnects.Store(0) }
