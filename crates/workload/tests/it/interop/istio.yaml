# The inbound side of a sidecar as istiod configures it: RequestAuthentication (jwt_authn with the key set in
# it), a policy with the action CUSTOM (a shadow rule that turns ext_authz on), and envoyExtAuthzGrpc.
node: { id: ledger, cluster: ledger }
static_resources:
  listeners:
  - address: { socket_address: { address: 127.0.0.1, port_value: 8443 } }
    filter_chains:
    - transport_socket:
        name: tls
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
          require_client_certificate: true
          common_tls_context:
            tls_certificate_sds_secret_configs:
            - name: default
              sds_config: &sds
                initial_fetch_timeout: 0s
                resource_api_version: V3
                api_config_source:
                  api_type: GRPC
                  transport_api_version: V3
                  set_node_on_first_message_only: true
                  grpc_services: [{ envoy_grpc: { cluster_name: sds-grpc } }]
            combined_validation_context:
              default_validation_context:
                match_typed_subject_alt_names: [{ san_type: URI, matcher: { prefix: spiffe://dev.internal/ } }]
              validation_context_sds_secret_config: { name: ROOTCA, sds_config: *sds }
      filters:
      - name: http
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: inbound
          use_remote_address: false
          http_filters:
          - name: envoy.filters.http.jwt_authn
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication
              providers:
                origins-0:
                  issuer: ISSUER
                  forward: true
                  payload_in_metadata: payload
                  local_jwks: { inline_string: 'JWKS' }
              rules:
              - match: { prefix: / }
                requires:
                  requires_any:
                    requirements: [{ provider_name: origins-0 }, { allow_missing: {} }]
          - name: envoy.filters.http.rbac
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC
              shadow_rules_stat_prefix: istio_ext_authz_
              shadow_rules:
                action: DENY
                policies:
                  istio-ext-authz-ns[prod]-policy[ledger]-rule[0]:
                    permissions: [{ any: true }]
                    principals: [{ any: true }]
          - name: envoy.filters.http.ext_authz
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.ext_authz.v3.ExtAuthz
              transport_api_version: V3
              status_on_error: { code: ServiceUnavailable }
              grpc_service:
                timeout: 3s
                envoy_grpc:
                  cluster_name: outbound|9000||chancery.internal
                  authority: outbound_.9000_._.chancery.internal
              filter_enabled_metadata:
                filter: envoy.filters.http.rbac
                path: [{ key: istio_ext_authz_shadow_effective_policy_id }]
                value: { string_match: { prefix: istio-ext-authz } }
          - name: router
            typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router }
          route_config:
            virtual_hosts:
            - name: inbound|http|80
              domains: ["*"]
              routes: [{ match: { prefix: / }, route: { cluster: service } }]
  clusters:
  - name: service
    load_assignment:
      cluster_name: service
      endpoints: [{ lb_endpoints: [{ endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 8000 } } } }] }]
  - name: sds-grpc
    typed_extension_protocol_options: &http2
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        explicit_http_config: { http2_protocol_options: {} }
    load_assignment:
      cluster_name: sds-grpc
      endpoints: [{ lb_endpoints: [{ endpoint: { address: { pipe: { path: /run/chancery/workload.sock } } } }] }]
  - name: outbound|9000||chancery.internal
    typed_extension_protocol_options: *http2
    load_assignment:
      cluster_name: outbound|9000||chancery.internal
      endpoints: [{ lb_endpoints: [{ endpoint: { address: { pipe: { path: /run/chancery/workload.sock } } } }] }]
