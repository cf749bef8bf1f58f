package chancery

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"google.golang.org/grpc"
	grpcbackoff "google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/protobuf/proto"

	pb "chancery/v1"
)

const (
	callTimeout    = 10 * time.Second // For a call whose context has no deadline.
	attemptTimeout = 2 * time.Second  // An unresponsive node delays a call by this much.
)

// MintRequest describes a token. Most callers set only Audience and Scopes.
type MintRequest = pb.MintRequest

// Client calls a cluster as one agent or service. It follows the cluster's membership, and fails
// over between nodes. It is safe for concurrent use, so a program needs only one.
type Client struct {
	dialer    *dialer
	members   *membership
	ctx       context.Context // Ends with Close.
	cancel    context.CancelFunc
	following sync.WaitGroup
}

// NewClient loads the profile directory that `chancery agent key` or `chancery service key`
// created. It connects in the background, and follows changes to the profile's root certificates.
func NewClient(profileDir string) (*Client, error) {
	p, err := loadProfile(profileDir)
	if err != nil {
		return nil, fmt.Errorf("chancery: cannot load the profile %q: %w; "+
			"`chancery agent key DIR` and `chancery service key DIR` create one", profileDir, err)
	}
	return startClient(p, net.DefaultResolver.LookupNetIP)
}

func startClient(p *profile, lookUp lookUpFunc) (_ *Client, err error) {
	c := &Client{}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.dialer = &dialer{profile: p, resolver: newResolver(c.ctx, lookUp)}
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(dialerTLS{credentials.NewTLS(nil)}),
		// By default, gRPC waits up to two minutes before it connects to a restarted node.
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           grpcbackoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: 2 * time.Second},
			MinConnectTimeout: 5 * time.Second,
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		// Closes the connections that only a probe has used.
		grpc.WithIdleTimeout(3 * pollInterval),
		// A delta has at most the 16 MiB of changes that a node keeps.
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(32 << 20)),
	}
	if secret := os.Getenv("CHANCERY_RUN"); secret != "" { // From `chancery agent run --exclusive`.
		options = append(options, grpc.WithUserAgent("chancery-run/"+secret))
	}
	if p.pin != nil {
		options = append(options, grpc.WithPerRPCCredentials(pinned(*p.pin)))
	}
	c.members, err = newMembership(p, func(address string) (*channel, error) {
		return newChannel(address, c.dialer, options)
	})
	if err != nil {
		c.cancel()
		return nil, fmt.Errorf("chancery: correct the endpoints in the profile %q: %w", p.dir, err)
	}
	c.following.Go(func() { c.members.follow(c.ctx) })
	c.following.Go(func() {
		for sleep(c.ctx, rootInterval) {
			c.dialer.closeUntrusted()
		}
	})
	return c, nil
}

// pinned makes the nodes of any other cluster refuse a call.
type pinned clusterID

func (p pinned) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"chancery-min-revision": position{cluster: clusterID(p)}.String()}, nil
}

func (pinned) RequireTransportSecurity() bool { return true }

// Close ends the client's calls and connections. Close its verifiers first.
func (c *Client) Close() error {
	c.cancel()
	c.following.Wait()
	c.members.close()
	return nil
}

// refreshAddresses periodically resolves the names of all nodes until ctx ends. A verifier has only
// seconds to fail over, so it needs the addresses in advance in case the name server is slow.
func (c *Client) refreshAddresses(ctx context.Context) {
	for more := true; more; more = sleep(ctx, jitter(pollInterval)) {
		for _, name := range c.members.hosts() {
			c.dialer.resolver.refresh(name)
		}
	}
}

// Certificate returns the profile's key and certificate. Tokens are bound to this certificate
// unless they are bearer tokens, so present it to the services that you call.
func (c *Client) Certificate() tls.Certificate { return c.members.profile.identity }

// Mint mints a token. It retries at other nodes until ctx ends, or for ten seconds if ctx has no
// deadline. A refusal is an [*Error].
//
// Concurrent or frequent mints share a few streams, which cost a node less than separate calls.
// Each mint still has its own deadline and error. A stream answers in order, so a token in a status
// list delays later mints until the node has synced its record.
func (c *Client) Mint(ctx context.Context, request *MintRequest) (*Token, error) {
	return c.issue(ctx, pb.TokenService_Mint_FullMethodName, withLimits(request), request)
}

// Exchange mints a token with which this agent acts for the subject of subjectToken (RFC 8693).
// It retries as [Client.Mint] does.
func (c *Client) Exchange(ctx context.Context, subjectToken string, request *MintRequest) (*Token, error) {
	exchange := &pb.ExchangeRequest{SubjectToken: subjectToken, Request: withLimits(request)}
	return c.issue(ctx, pb.TokenService_Exchange_FullMethodName, exchange, request)
}

// withLimits moves a restricted request's audience to LimitedAudience, as the API requires.
func withLimits(request *MintRequest) *MintRequest {
	r := &MintRequest{}
	proto.Merge(r, request)
	isLimited := r.MayAct != "" || len(r.ToolCalls) > 0 || r.DpopProof != "" || r.Transaction != nil || r.Svid
	if isLimited && r.LimitedAudience == "" {
		r.LimitedAudience, r.Audience = r.Audience, ""
	}
	return r
}

func (c *Client) issue(ctx context.Context, method string, message proto.Message, request *MintRequest) (*Token, error) {
	tenant := request.GetTenant()
	if tenant == "" && request != nil && request.Tenant != nil {
		return nil, errors.New("chancery: the tenant is empty; name one, or leave Tenant nil")
	}
	var response pb.MintResponse
	sent, err := c.invokeEnrolled(ctx, method, message, &response)
	if err != nil {
		return nil, err
	}
	if tenant != "" {
		if t, ok := parseToken(response.GetToken()); !ok || t.claims.tenant != tenant {
			return nil, fmt.Errorf("chancery: the token is not for the tenant %s; %s", tenant, upgradeFirst)
		}
	}
	lifetime := time.Duration(response.GetExpiresIn()) * time.Second
	value := response.GetToken()
	return &Token{ID: response.GetTokenId(), value: &value, sent: sent, lifetime: lifetime}, nil
}

// invokeEnrolled is like invoke, but if the client's instance has expired, it enrols again and
// repeats the call once.
func (c *Client) invokeEnrolled(ctx context.Context, method string, request, response proto.Message) (time.Duration, error) {
	sent, err := c.invoke(ctx, method, request, response)
	if Reason(err) == reasonUnknownKey && c.members.profile.platformToken != nil {
		if err = c.enrol(ctx); err == nil {
			return c.invoke(ctx, method, request, response)
		}
	}
	return sent, err
}

// invoke makes a unary call that is safe to repeat. It returns the uptime at which it sent the
// successful attempt.
func (c *Client) invoke(parent context.Context, method string, request, response proto.Message) (time.Duration, error) {
	ctx, cancel := withDefaultTimeout(parent, callTimeout)
	defer cancel()
	last := &Error{Code: codes.Unavailable, Message: "no node answered in time"}
	for failures := 1; c.ctx.Err() == nil; failures++ {
		n, usable := c.members.pick()
		sent, began := uptime(), time.Now()
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		err := n.conn.attempt(attempt, method, request, response)
		cancel()
		if err == nil {
			n.conn.succeeded()
			return sent, nil
		}
		failure, pause := nodeError(err), time.Duration(0)
		deadline, _ := ctx.Deadline()
		switch {
		case failure.isFinal():
			return 0, failure
		case ctx.Err() != nil:
			// Callers with short deadlines must also get away from an unresponsive node.
			if ctx.Err() == context.DeadlineExceeded && uptime()-sent > 100*time.Millisecond {
				c.members.avoid(n, began)
			}
		case failure.isRateLimit():
			last, pause = failure, failure.RetryAfter+backoff(20*time.Millisecond, time.Second, failures)
			if pause > time.Until(deadline) {
				return 0, failure
			}
		default:
			c.members.avoid(n, began)
			if last = failure; failure.Reason == "" {
				last.Code, last.Message = codes.Unavailable, n.address+": "+failure.Message
				last.Remedy = "check that the cluster runs, and that the profile has its addresses and root certificate"
				if c.dialer.resolver.isUnresolved(n.host()) {
					last.Remedy = "check this machine's name servers, which have returned no address for " + n.host()
				}
			}
			if failures%usable == 0 {
				pause = backoff(20*time.Millisecond, 500*time.Millisecond, failures/usable)
			}
		}
		if ctx.Err() != nil || !sleep(ctx, pause) {
			return 0, fmt.Errorf("%w (%w)", last, ctx.Err())
		}
	}
	return 0, ErrClosed
}
