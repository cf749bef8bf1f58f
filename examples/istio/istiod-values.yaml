# For istiod's Helm chart.
meshConfig:
  trustDomain: example.org # the Chancery cluster's trust domain
  extensionProviders:
  - name: chancery
    envoyExtAuthzGrpc:
      service: chancery.internal
      port: 9000 # the ServiceEntry's port; nothing listens on it
      timeout: 3s
      statusOnError: "503"
