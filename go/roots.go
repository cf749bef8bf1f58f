package chancery

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
)

// rootFile is a profile's file of root certificates, which may be replaced while a client runs.
type rootFile struct {
	path string

	mu      sync.Mutex
	trusted []*x509.Certificate
	warning string
}

func loadRoots(path string) (*rootFile, error) {
	certificates, _, err := readRoots(path)
	return &rootFile{path: path, trusted: certificates}, err
}

// readRoots returns the certificates in a PEM file, and whether every block of the file was readable.
func readRoots(path string) (certificates []*x509.Certificate, isWhole bool, err error) {
	text, err := os.ReadFile(path)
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
		return nil, false, fmt.Errorf("%s has no certificate", path)
	}
	return certificates, unread == 0 && !bytes.HasPrefix(bytes.TrimSpace(rest), []byte("-")), nil
}

// current reads the file again, and returns the roots. A missing, empty or half-written file changes
// nothing. The content decides, because a mounted file can change while its modification time does not.
func (r *rootFile) current() []*x509.Certificate {
	r.mu.Lock()
	defer r.mu.Unlock()
	certificates, isWhole, err := readRoots(r.path)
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
