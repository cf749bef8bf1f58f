package chancery

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
)

const (
	attemptDelay = 250 * time.Millisecond // Before the next address is tried as well (RFC 8305 §5).
	redialDelay  = 2 * time.Second        // Before the first address is tried a second time, in parallel.
	rootInterval = 2 * time.Second        // How often open connections are checked against the roots.
)

// dialer opens every connection to a node.
type dialer struct {
	profile  *profile
	resolver *hostResolver
	open     sync.Map // Of *nodeConn.
}

// dial tries each IP address of a host, starting the attempts a short time apart, and returns the
// first connection that completes its TLS handshake. So an address that accepts TCP and then hangs
// does not block the others.
func (d *dialer) dial(ctx context.Context, address string) (net.Conn, error) {
	name, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	addresses, err := d.resolver.resolve(ctx, name)
	if err != nil {
		return nil, err
	}
	config := &tls.Config{ServerName: name, RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{d.profile.identity}, NextProtos: []string{"h2"}}
	for _, root := range d.profile.roots.current() {
		config.RootCAs.AddCert(root)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan received[tls.Conn])
	attempt := func(address string) {
		conn, err := (&tls.Dialer{Config: config}).DialContext(ctx, "tcp", address)
		secured, _ := conn.(*tls.Conn)
		select {
		case results <- received[tls.Conn]{secured, err}:
		case <-ctx.Done():
			if err == nil {
				conn.Close()
			}
		}
	}
	var failures []error
	redial := time.NewTicker(redialDelay)
	defer redial.Stop()
	for started := 0; len(failures) < len(addresses); {
		if started < len(addresses) {
			go attempt(net.JoinHostPort(addresses[started].Unmap().String(), port))
			started++
		}
		select {
		case result := <-results:
			if result.err == nil {
				conn := &nodeConn{result.value, d}
				d.open.Store(conn, nil)
				return conn, nil
			}
			failures = append(failures, result.err)
		case <-time.After(attemptDelay):
			for _, found := range d.resolver.latest(name) { // A slow lookup may have ended.
				if !slices.Contains(addresses, found) {
					addresses = append(slices.Clip(addresses), found)
				}
			}
		case <-redial.C: // A load balancer may have chosen a frozen node, and may now choose another.
			addresses = append(slices.Clip(addresses), addresses[0])
		case <-ctx.Done():
			return nil, errors.Join(append(failures, ctx.Err())...)
		}
	}
	return nil, errors.Join(failures...)
}

// closeUntrusted closes the connections that relied on a root that has been removed from the profile.
func (d *dialer) closeUntrusted() {
	roots := d.profile.roots.current()
	isTrusted := func(chain []*x509.Certificate) bool { return slices.ContainsFunc(roots, chain[len(chain)-1].Equal) }
	for key := range d.open.Range {
		if conn := key.(*nodeConn); !slices.ContainsFunc(conn.ConnectionState().VerifiedChains, isTrusted) {
			conn.Close()
		}
	}
}

// nodeConn is a connection whose handshake is complete.
type nodeConn struct {
	*tls.Conn
	dialer *dialer
}

func (c *nodeConn) Close() error {
	c.dialer.open.Delete(c)
	return c.Conn.Close()
}

// dialerTLS tells gRPC that the dialer has already secured the connection.
type dialerTLS struct {
	credentials.TransportCredentials
}

func (dialerTLS) ClientHandshake(_ context.Context, _ string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	info := credentials.TLSInfo{State: conn.(*nodeConn).ConnectionState()}
	info.SecurityLevel = credentials.PrivacyAndIntegrity
	return conn, info, nil
}

func (c dialerTLS) Clone() credentials.TransportCredentials { return c }
