package chancery

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"log/slog"
	"slices"
	"sync"
)

// rootFile is a profile's file of root certificates, which may be replaced while a client runs.
type rootFile struct {
	path string
	read func(path string) ([]byte, error) // Returns the PEM text.

	mu      sync.Mutex
	trusted []*x509.Certificate
	warning string
}

func loadRoots(path string, read func(string) ([]byte, error)) (r *rootFile, err error) {
	r = &rootFile{path: path, read: read}
	r.trusted, _, err = r.parse()
	return r, err
}

// parse returns the certificates in the file, and whether every block of the file was readable.
func (r *rootFile) parse() (certificates []*x509.Certificate, isWhole bool, err error) {
	text, err := r.read(r.path)
	if err != nil {
		return nil, false, err
	}
	unread := bytes.Count(text, []byte("-----BEGIN"))
	block, rest := pem.Decode(bytes.TrimPrefix(text, []byte("\ufeff")))
	for ; block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			unread--
		} else if certificate, err := x509.ParseCertificate(block.Bytes); err == nil {
			certificates = append(certificates, certificate)
			unread--
		}
	}
	if certificates == nil {
		return nil, false, fmt.Errorf("%s has no certificate", r.path)
	}
	return certificates, unread == 0 && !bytes.HasPrefix(bytes.TrimSpace(rest), []byte("-")), nil
}

// current reads the file again and returns the roots. If the file is missing, empty or
// half-written, it returns the previous roots. It always reads the content, because a mounted file
// can change while its modification time does not.
func (r *rootFile) current() []*x509.Certificate {
	r.mu.Lock()
	defer r.mu.Unlock()
	certificates, isWhole, err := r.parse()
	if err == nil && !isWhole {
		err = fmt.Errorf("%s has an incomplete or damaged certificate", r.path)
	}
	if err != nil {
		if err.Error() != r.warning {
			r.warning = err.Error()
			slog.Warn("chancery: cannot reload the root certificates, so the previous ones stay in use", "error", err)
		}
		return r.trusted
	}
	if r.warning = ""; !slices.EqualFunc(certificates, r.trusted, (*x509.Certificate).Equal) {
		r.trusted = certificates
		slog.Info("chancery: reloaded the root certificates", "file", r.path)
	}
	return r.trusted
}
