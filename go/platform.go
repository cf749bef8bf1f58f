package chancery

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/BurntSushi/toml"

	pb "chancery/v1"
)

// accessFile is what `chancery platform access` prints.
type accessFile struct {
	Endpoints []string `toml:"endpoints"`
	TokenFile string   `toml:"token_file"`
	Root      string   `toml:"root"`
}

// NewPlatformClient enrols this process as an instance of an agent, with the token of a pod or CI
// job. accessPath names the file that `chancery platform access` wrote. The instance's key stays in
// memory. If the instance expires, as it can in a frozen process, the client enrols again.
func NewPlatformClient(ctx context.Context, accessPath string) (*Client, error) {
	return NewPlatformClientFunc(ctx, accessPath, nil)
}

// NewPlatformClientFunc is [NewPlatformClient] with a function that returns the platform's token, in
// place of the access file's token_file. The client calls it only to enrol.
func NewPlatformClientFunc(ctx context.Context, accessPath string, token func(context.Context) (string, error)) (*Client, error) {
	if strings.HasPrefix(accessPath, "eyJ") {
		return nil, errors.New("chancery: NewPlatformClient needs the path of an access file, not a token")
	}
	p, err := loadAccess(accessPath, token)
	if err != nil {
		return nil, fmt.Errorf("chancery: cannot load the access file %q: %w; `chancery platform access` writes one", accessPath, err)
	}
	c, err := startClient(p, net.DefaultResolver.LookupNetIP)
	if err != nil {
		return nil, err
	}
	if err := c.enrol(ctx); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func loadAccess(path string, token func(context.Context) (string, error)) (p *profile, err error) {
	if path, err = filepath.Abs(path); err != nil {
		return nil, err
	}
	var file accessFile
	if _, err := toml.DecodeFile(path, &file); err != nil {
		return nil, err
	}
	if len(file.Endpoints) == 0 || file.TokenFile == "" && token == nil {
		return nil, errors.New("it needs endpoints, token_file and root")
	}
	if token == nil {
		token = func(context.Context) (string, error) {
			text, err := os.ReadFile(file.TokenFile)
			return string(text), err
		}
	}
	p = &profile{platformToken: token}
	if p.seeds, err = parseSeeds(file.Endpoints); err != nil {
		return nil, err
	}
	p.roots, err = loadRoots(path, func(path string) ([]byte, error) {
		var file accessFile
		_, err := toml.DecodeFile(path, &file)
		return []byte(file.Root), err
	})
	if err != nil {
		return nil, err
	}
	public, key, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{NotBefore: time.Unix(0, 0), NotAfter: time.Now().AddDate(100, 0, 0)}
	template.Subject.CommonName = "instance"
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, public, key)
	p.identity = tls.Certificate{Certificate: [][]byte{certificate}, PrivateKey: key}
	return p, err
}

var jwtPattern = regexp.MustCompile(`eyJ[\w.-]+`)

// awaitToken calls get for the identity provider's token. It runs get in a goroutine, so that it
// returns when ctx ends even if get does not.
func awaitToken(ctx context.Context, get func(context.Context) (string, error)) (string, error) {
	ctx, cancel := withDefaultTimeout(ctx, callTimeout)
	defer cancel()
	var token string
	done := make(chan error, 1)
	go func() {
		text, err := get(ctx)
		if token = strings.TrimSpace(strings.TrimPrefix(text, "\ufeff")); err == nil && token == "" {
			err = errors.New("it is empty")
		} else if err != nil && jwtPattern.MatchString(err.Error()) {
			err = errors.New(jwtPattern.ReplaceAllString(err.Error(), "…"))
		}
		done <- err
	}()
	select {
	case err := <-done:
		return token, err
	case <-ctx.Done():
		return "", fmt.Errorf("it did not arrive in time: %w", ctx.Err())
	}
}

// enrol enrols this process as an instance. It fetches the identity provider's token each time,
// because a token can enrol only one instance.
func (c *Client) enrol(ctx context.Context) error {
	token, err := awaitToken(ctx, c.members.profile.platformToken)
	if err != nil {
		return fmt.Errorf("chancery: cannot get the platform's token: %w", err)
	}
	id := &pb.RequestId{TimeMs: uint64(time.Now().UnixMilli()), Random: make([]byte, 16)}
	rand.Read(id.Random)
	host, _ := os.Hostname()
	request := &pb.EnrolByPlatformRequest{
		Meta:        &pb.CommandMeta{RequestId: id, Wait: pb.Wait_WAIT_NODES},
		Token:       token,
		Description: fmt.Sprintf("%.64s, process %d", host, os.Getpid()),
	}
	_, err = c.invoke(ctx, pb.InstanceService_EnrolByPlatform_FullMethodName, request, &pb.EnrolResponse{})
	return err
}
