module tls-peer

go 1.25

require github.com/spiffe/go-spiffe/v2 v2.8.2
