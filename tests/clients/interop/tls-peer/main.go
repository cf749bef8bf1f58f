// Command tls-peer connects two programs in Go over TLS, each with the certificate of an agent. The
// server is crypto/tls alone, which trusts the workload root; the client is go-spiffe. It prints the
// SPIFFE ID that the server saw.
//
//	tls-peer DIR CRL server|client
//
// DIR has svid.pem, svid.key and workload-root.pem. CRL is a file with revocation lists, PEM, which the
// named side reads.
package main

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
)

func main() {
	if len(os.Args) != 4 || os.Args[3] != "server" && os.Args[3] != "client" {
		fmt.Fprintln(os.Stderr, "usage: tls-peer DIR CRL server|client")
		os.Exit(2)
	}
	id, err := connect(os.Args[1], os.Args[2], os.Args[3])
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	fmt.Println(id)
}

// connect returns the identity that the server saw.
func connect(dir, crl, reader string) (string, error) {
	lists, err := readLists(crl)
	if err != nil {
		return "", err
	}
	check := func(chain []*x509.Certificate) error { return checkRevocation(chain, lists) }
	accept := func([]*x509.Certificate) error { return nil }
	byServer, byClient := check, accept
	if reader == "client" {
		byServer, byClient = accept, check
	}
	server, err := serverConfig(dir, byServer)
	if err != nil {
		return "", err
	}
	listener, err := tls.Listen("tcp", "127.0.0.1:0", server)
	if err != nil {
		return "", err
	}
	defer listener.Close()
	seen := make(chan error, 1)
	var id string
	go func() {
		seen <- serve(listener, &id)
	}()
	client, err := clientConfig(dir, byClient)
	if err != nil {
		return "", err
	}
	connection, err := tls.Dial("tcp", listener.Addr().String(), client)
	if err != nil {
		return "", fmt.Errorf("the client refused: %w", err)
	}
	// TLS 1.3: the client learns only now whether it was accepted.
	_, _ = io.Copy(io.Discard, connection)
	if err := <-seen; err != nil {
		return "", fmt.Errorf("the server refused: %w", err)
	}
	return id, connection.Close()
}

func serve(listener net.Listener, id *string) error {
	accepted, err := listener.Accept()
	if err != nil {
		return err
	}
	defer accepted.Close()
	connection, ok := accepted.(*tls.Conn)
	if !ok {
		return errors.New("no TLS connection")
	}
	if err := connection.Handshake(); err != nil {
		return err
	}
	seen, err := x509svid.IDFromCert(connection.ConnectionState().PeerCertificates[0])
	*id = seen.String()
	return err
}

func serverConfig(dir string, check func([]*x509.Certificate) error) (*tls.Config, error) {
	certificate, err := tls.LoadX509KeyPair(filepath.Join(dir, "svid.pem"), filepath.Join(dir, "svid.key"))
	if err != nil {
		return nil, err
	}
	root, err := os.ReadFile(filepath.Join(dir, "workload-root.pem"))
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(root) {
		return nil, errors.New("no workload root")
	}
	return &tls.Config{
		Certificates: []tls.Certificate{certificate},
		ClientAuth:   tls.RequireAndVerifyClientCert,
		ClientCAs:    roots,
		VerifyPeerCertificate: func(_ [][]byte, chains [][]*x509.Certificate) error {
			return check(chains[0])
		},
	}, nil
}

func clientConfig(dir string, check func([]*x509.Certificate) error) (*tls.Config, error) {
	svid, err := x509svid.Load(filepath.Join(dir, "svid.pem"), filepath.Join(dir, "svid.key"))
	if err != nil {
		return nil, err
	}
	domain := svid.ID.TrustDomain()
	bundle, err := x509bundle.Load(domain, filepath.Join(dir, "workload-root.pem"))
	if err != nil {
		return nil, err
	}
	var member tlsconfig.Authorizer = func(id spiffeid.ID, chains [][]*x509.Certificate) error {
		if !id.MemberOf(domain) {
			return fmt.Errorf("%s is of another trust domain", id)
		}
		return check(chains[0])
	}
	return tlsconfig.MTLSClientConfig(svid, bundle, member), nil
}

func readLists(file string) ([]*x509.RevocationList, error) {
	rest, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	var lists []*x509.RevocationList
	for {
		var block *pem.Block
		block, rest = pem.Decode(rest)
		if block == nil {
			return lists, nil
		}
		list, err := x509.ParseRevocationList(block.Bytes)
		if err != nil {
			return nil, err
		}
		lists = append(lists, list)
	}
}

// checkRevocation requires a current CRL for each certificate below the root.
func checkRevocation(chain []*x509.Certificate, lists []*x509.RevocationList) error {
	for position, certificate := range chain[:len(chain)-1] {
		issuer := chain[position+1]
		checked := false
		for _, list := range lists {
			if !bytes.Equal(list.RawIssuer, issuer.RawSubject) || list.CheckSignatureFrom(issuer) != nil {
				continue
			}
			checked = checked || time.Now().Before(list.NextUpdate)
			for _, revoked := range list.RevokedCertificateEntries {
				if revoked.SerialNumber.Cmp(certificate.SerialNumber) == 0 {
					return errors.New("the certificate is revoked")
				}
			}
		}
		if !checked {
			return errors.New("there is no current revocation list")
		}
	}
	return nil
}
