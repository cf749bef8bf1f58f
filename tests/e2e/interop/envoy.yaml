# Two ways in front of a service: tokens are verified by the key set alone, which is read once, and by asking
# the endpoint of the machine.
static_resources:
  listeners:
  - address: { socket_address: { address: 127.0.0.1, port_value: KEY_SET_PORT } }
    filter_chains:
    - filters:
      - name: http
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: key_set
          http_filters:
          - name: jwt_authn
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication
              providers:
                chancery:
                  issuer: ISSUER
                  audiences: [AUDIENCE]
                  clock_skew_seconds: 2
                  local_jwks: { inline_string: 'JWKS' }
              rules: [{ match: { prefix: / }, requires: { provider_name: chancery } }]
          - &router
            name: router
            typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router }
          route_config:
            virtual_hosts:
            - name: service
              domains: ["*"]
              routes: [{ match: { prefix: / }, direct_response: { status: 200 } }]
  - address: { socket_address: { address: 127.0.0.1, port_value: ENDPOINT_PORT } }
    filter_chains:
    - filters:
      - name: http
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: endpoint
          http_filters:
          - name: ext_authz
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.ext_authz.v3.ExtAuthz
              transport_api_version: V3
              grpc_service: { envoy_grpc: { cluster_name: chancery }, timeout: 3s }
              status_on_error: { code: ServiceUnavailable }
          - *router
          route_config:
            virtual_hosts:
            - name: service
              domains: ["*"]
              routes:
              - match: { prefix: / }
                direct_response: { status: 200 }
                typed_per_filter_config:
                  ext_authz:
                    "@type": type.googleapis.com/envoy.extensions.filters.http.ext_authz.v3.ExtAuthzPerRoute
                    check_settings: { context_extensions: { resource: AUDIENCE, scope: ledger:read } }
  clusters:
  - name: chancery
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        explicit_http_config: { http2_protocol_options: {} }
    load_assignment:
      cluster_name: chancery
      endpoints: [{ lb_endpoints: [{ endpoint: { address: { pipe: { path: SOCKET } } } }] }]
