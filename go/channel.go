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
)

// A failed call replaces only a connection of this age, which limits the rate of TLS handshakes.
const minAgeToReconnect = time.Second

// channel is a gRPC channel to one address, whose connection can be replaced.
type channel struct {
	*grpc.ClientConn
	address     string
	resolver    *manual.Resolver          // Passes the host name to the dialer unresolved.
	connectedAt atomic.Pointer[time.Time] // Nil until a connection has completed its handshake.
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
	return c, err
}

// reconnect gives later calls a new connection. Calls in flight continue on the old one.
func (c *channel) reconnect() {
	at := c.connectedAt.Load()
	if at == nil || time.Since(*at) < minAgeToReconnect || !c.connectedAt.CompareAndSwap(at, nil) {
		return
	}
	// gRPC treats an address with different attributes as a different server, and connects again.
	address := resolver.Address{Addr: c.address, Attributes: attributes.New("replaces", at)}
	c.resolver.UpdateState(resolver.State{Addresses: []resolver.Address{address}})
}
