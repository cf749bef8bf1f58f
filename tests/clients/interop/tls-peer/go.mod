module tls-peer

go 1.27.0

require github.com/spiffe/go-spiffe/v2 v2.11.0
