# `make check NAME=protos` runs `buf lint` and `buf breaking` with this configuration.
version: v2
modules:
  - path: proto
lint:
  use:
    - STANDARD
  # These files have released names that break a rule. Renaming them would break the programs that
  # were generated from them. Do not add a file: follow the rules in new definitions.
  ignore_only:
    # Values such as `VALID`, without the name of their enum.
    ENUM_VALUE_PREFIX:
      - proto/chancery/log/v1/command.proto
      - proto/chancery/peer/v1/peer.proto
      - proto/chancery/v1/cluster.proto
      - proto/chancery/v1/key.proto
      - proto/chancery/v1/token.proto
    # The zero values `GRACEFUL`, `UNKNOWN` and `ENFORCEMENT_STATE_UNKNOWN`.
    ENUM_ZERO_VALUE_SUFFIX:
      - proto/chancery/peer/v1/peer.proto
      - proto/chancery/v1/cluster.proto
      - proto/chancery/v1/consistency.proto
    # Pairs of methods that share a message, such as `Mint` and `Exchange`.
    RPC_REQUEST_RESPONSE_UNIQUE:
      - proto/chancery/peer/v1/peer.proto
      - proto/chancery/v1/instance.proto
      - proto/chancery/v1/token.proto
    # Names such as `ListKeysRequest` for `KeyService.List`.
    RPC_REQUEST_STANDARD_NAME:
      - proto/chancery/peer/v1/peer.proto
      - proto/chancery/v1/activity.proto
      - proto/chancery/v1/approval.proto
      - proto/chancery/v1/audience.proto
      - proto/chancery/v1/backup.proto
      - proto/chancery/v1/certificate.proto
      - proto/chancery/v1/finding.proto
      - proto/chancery/v1/grant_set.proto
      - proto/chancery/v1/history.proto
      - proto/chancery/v1/instance.proto
      - proto/chancery/v1/key.proto
      - proto/chancery/v1/platform.proto
      - proto/chancery/v1/principal.proto
      - proto/chancery/v1/settings.proto
      - proto/chancery/v1/trust_domain.proto
    # Names such as `ListKeysResponse`, and the shared messages.
    RPC_RESPONSE_STANDARD_NAME:
      - proto/chancery/peer/v1/peer.proto
      - proto/chancery/v1/activity.proto
      - proto/chancery/v1/approval.proto
      - proto/chancery/v1/audience.proto
      - proto/chancery/v1/backup.proto
      - proto/chancery/v1/certificate.proto
      - proto/chancery/v1/finding.proto
      - proto/chancery/v1/grant_set.proto
      - proto/chancery/v1/history.proto
      - proto/chancery/v1/instance.proto
      - proto/chancery/v1/key.proto
      - proto/chancery/v1/platform.proto
      - proto/chancery/v1/principal.proto
      - proto/chancery/v1/settings.proto
      - proto/chancery/v1/token.proto
      - proto/chancery/v1/trust_domain.proto
breaking:
  # FILE also forbids moving a definition to another file, which would change its Python module and
  # its Java class.
  use:
    - FILE
  # The releases in tests/releases do not set these options.
  except:
    - FILE_SAME_GO_PACKAGE
    - FILE_SAME_JAVA_OUTER_CLASSNAME
    - FILE_SAME_JAVA_PACKAGE
