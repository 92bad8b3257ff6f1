# golangci-lint, v2 format. A linter is enabled because it finds bugs or enforces a project rule. Everything
# that is disabled says why. To silence one finding, name the linter and the reason in place:
#   //nolint:gosec // the name comes from our own listing
version: "2"

run:
  timeout: 30m # the limit of .ci/run, where the linter gets only the time that the suites leave idle
  # A small CI machine has two cores.
  concurrency: 2
  # Without these tags the linters would not see the suites that need more than Go.
  build-tags: [localstack, rie, peers, clients, moreclients, packaging, postgres, browser, cfnlint, release, versitygw, localstacks3, s3endpoint]

issues:
  # Show everything at once.
  max-issues-per-linter: 0
  max-same-issues: 0

formatters:
  # gofumpt is a step of its own (make check NAME=format), pinned by tools/install.
  enable: []

linters:
  default: none
  enable:
    - bodyclose # an HTTP body left open leaks its connection
    - depguard # import rules between the layers
    - errcheck
    - errorlint # wrapped errors are compared with errors.Is and errors.As
    - forbidigo # calls that have a safer replacement
    - gochecknoinits # no registration in init
    - gocritic
    - gosec
    - govet
    - ineffassign
    - misspell
    - nilerr # an error that was seen and then dropped
    - noctx # every request and command carries a context
    - nolintlint
    - revive # exported names have a doc comment
    - staticcheck
    - unconvert
    - unused
  # Not enabled, and why:
  #   exhaustive       a switch over error kinds has a sensible default, which listing every case would hide
  #   gochecknoglobals cannot tell a constant table from state; tools/checks finds variables that change
  #   wrapcheck        errors are wrapped where there is context to add, not at every return
  #   funlen, interfacebloat, mnd, dupl, gocognit, cyclop
  #                    numeric limits cut code into fragments; a review judges size better

  settings:
    errcheck:
      # A write to these cannot fail, or its failure shows later.
      exclude-functions:
        - fmt.Fprint(os.Stderr)
        - fmt.Fprintf(os.Stderr)
        - fmt.Fprintln(os.Stderr)
        - (*strings.Builder).WriteString
        - (*strings.Builder).WriteByte
        - (*strings.Builder).WriteRune
    forbidigo:
      forbid:
        - {pattern: '^synctest\.Test$', msg: "it can crash the race detector: use Test of tests/support/faketime"}
        - {pattern: '^(os|syscall)\.(StartProcess|ForkExec)$', msg: "use os/exec, by which tools/testcache recognizes tests that start programs"}
    gocritic:
      enabled-tags: [diagnostic, performance]
      disabled-checks:
        - hugeParam # records are passed by value so that no one changes them behind the caller
        - rangeValCopy # the same; where it costs, a benchmark says so
        - rangeExprCopy # the same
    gosec:
      excludes:
        - G104 # errcheck does it, with exclusions that are written down
        - G115 # integer conversions: no flow analysis, so nearly all findings are bounded already
        - G304 # opening a file by a variable name is what a storage driver does
    govet:
      enable-all: true
      disable:
        - fieldalignment # order fields for the reader; hot structs are measured
        - shadow # `if err := …` inside a scope that has err is idiomatic
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      enable-default-rules: false
      rules:
        - name: blank-imports
        - name: context-as-argument
        - name: context-keys-type
        - name: dot-imports
        - name: error-naming
        - name: error-return
        - name: error-strings
        - name: errorf
        - name: exported
          arguments: [disableStutteringCheck]
        - name: import-shadowing
          # Off: short names such as `batch` or `meta` are the best name for a local value, too.
          disabled: true
        - name: increment-decrement
        - name: indent-error-flow
        - name: package-comments
        - name: range
        - name: receiver-naming
        - name: redefines-builtin-id
        - name: superfluous-else
        - name: time-naming
        - name: unexported-return
        - name: unreachable-code
        - name: var-naming
          # Off for package names only: tools/checks holds the list of names we do not want.
          arguments: [[], [], [{skip-package-name-checks: true}]]
    staticcheck:
      checks:
        - all
        - -ST1000 # package comments: tools/checks asks for more than this does
        - -ST1003 # names: revive does it
        - -ST1020 # forms of comments: revive does it
        - -ST1021
        - -ST1022
        - -QF1008 # an embedded field's name in a selector can help the reader

    # Imports point downwards only (docs/internals/architecture.md). Each layer denies the whole module and
    # allows itself and the layers below it; the longer of two matching entries wins. Tests may import any layer.
    depguard:
      rules:
        public:
          list-mode: lax
          files: ["${config-path}/pkg/queue/**", "${config-path}/pkg/batch/**", "${config-path}/pkg/httpapi/**", "${config-path}/pkg/client/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "these packages are linked into users' programs, so they import nothing internal"}]
          allow: [&queue github.com/spillway-mq/spillway/pkg/queue, &batch github.com/spillway-mq/spillway/pkg/batch,
            &api github.com/spillway-mq/spillway/pkg/httpapi, github.com/spillway-mq/spillway/pkg/client,
            # These are shared with the command line, and import only the standard library.
            github.com/spillway-mq/spillway/internal/lib/secrets, github.com/spillway-mq/spillway/internal/lib/tempbody]
        lib:
          list-mode: lax
          files: ["${config-path}/internal/lib/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "lib imports only the domain types"}]
          allow: [*queue, *batch, &lib github.com/spillway-mq/spillway/internal/lib]
        store:
          list-mode: lax
          files: ["${config-path}/internal/store/**", "!$test", "!**/metatest/**", "!**/blobtest/**"] # the conformance suites are tests
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "store imports only lib"}]
          allow: [*queue, *batch, *lib, &store github.com/spillway-mq/spillway/internal/store]
        # The engine's layers. The lowest is the rule core, below.
        admin:
          list-mode: lax
          files: ["${config-path}/internal/admin/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "admin imports only core, store and lib"}]
          allow: [*queue, *batch, *api, *lib, *store, &core github.com/spillway-mq/spillway/internal/core,
            &admin github.com/spillway-mq/spillway/internal/admin]
        features:
          list-mode: lax
          files: ["${config-path}/internal/features/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "features import only admin, core, store and lib"}]
          allow: [*queue, *batch, *api, *lib, *store, *core, *admin, &features github.com/spillway-mq/spillway/internal/features]
        monitor:
          list-mode: lax
          files: ["${config-path}/internal/monitor/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "monitor imports only the rest of the engine, store and lib"}]
          allow: [*queue, *batch, *api, *lib, *store, *core, *admin, *features, &monitor github.com/spillway-mq/spillway/internal/monitor]
        aws:
          list-mode: lax
          files: ["${config-path}/internal/aws/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "aws imports only the engine, store and lib"}]
          allow: [*queue, *api, *lib, *store, *core, *admin, *features, *monitor, &aws github.com/spillway-mq/spillway/internal/aws]
        background:
          list-mode: lax
          files: ["${config-path}/internal/background/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "background tasks import only the engine, store and lib"}]
          allow: [*queue, *batch, *api, *lib, *store, *core, *admin, *features, *monitor, &background github.com/spillway-mq/spillway/internal/background]
        system:
          list-mode: lax
          files: ["${config-path}/internal/system/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "system imports no transport, server or program"}]
          allow: [*queue, *lib, *store, *core, *admin, *features, *monitor, *background, &system github.com/spillway-mq/spillway/internal/system]
        transport:
          list-mode: lax
          files: ["${config-path}/internal/transport/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "transport imports no server or program"}]
          allow: [*queue, *batch, *api, *lib, *store, *core, *admin, *features, *monitor, *aws, *background, *system,
            github.com/spillway-mq/spillway/internal/transport, github.com/spillway-mq/spillway/docs]
        server:
          list-mode: lax
          files: ["${config-path}/internal/server/**", "${config-path}/pkg/local/**", "${config-path}/pkg/spillwaytest/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "a server imports no program"}]
          allow: [github.com/spillway-mq/spillway/pkg, github.com/spillway-mq/spillway/internal]
        config:
          list-mode: lax
          files: ["${config-path}/internal/config/**", "!$test"]
          deny:
            - {pkg: github.com/spillway-mq/spillway/internal/server, desc: "a Lambda function imports config, so config imports no server"}
          allow: [github.com/spillway-mq/spillway/internal/server/dryrun]
        programs:
          list-mode: lax
          files: ["${config-path}/cmd/spillway/**", "${config-path}/functions/**", "${config-path}/infra/**", "!$test", "!**/lambdasim/**"]
          deny:
            - {pkg: github.com/spillway-mq/spillway/tests, desc: &shipped shipped code imports no test support}
            - {pkg: github.com/spillway-mq/spillway/functions/lambdasim, desc: *shipped}

        # The core (docs/internals/architecture.md#the-core). Every allowed package is itself subject to the rule, so
        # indirect imports are covered too. tools/checks compares both lists with that page.
        core:
          list-mode: lax
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "the core imports only itself: let the feature call the core, or pass it in through Deps"}]
          files:
            - "!$test"
            - ${config-path}/internal/core/admission/*.go
            - ${config-path}/internal/core/catalog/*.go
            - ${config-path}/internal/core/claimplan/*.go
            - ${config-path}/internal/core/consume/*.go
            - ${config-path}/internal/core/cursors/*.go
            - ${config-path}/internal/core/inuse/*.go
            - ${config-path}/internal/core/logview/*.go
            - ${config-path}/internal/core/longpoll/*.go
            - ${config-path}/internal/core/move/*.go
            - ${config-path}/internal/core/ownership/*.go
            - ${config-path}/internal/core/presence/*.go
            - ${config-path}/internal/core/produce/*.go
            - ${config-path}/internal/core/quota/*.go
            - ${config-path}/internal/core/rangeset/*.go
            - ${config-path}/internal/core/ratelimit/*.go
            - ${config-path}/internal/core/segment/*.go
            - ${config-path}/internal/lib/backoff/*.go
            - ${config-path}/internal/lib/detached/*.go
            - ${config-path}/internal/lib/keylock/*.go
            - ${config-path}/internal/lib/lru/*.go
            - ${config-path}/internal/lib/notify/*.go
            - ${config-path}/internal/lib/parallel/*.go
            - ${config-path}/internal/lib/siunit/*.go
            - ${config-path}/internal/lib/stall/*.go
            - ${config-path}/internal/store/blob/*.go
            - ${config-path}/internal/store/diskspace/*.go
            - ${config-path}/internal/store/meta/*.go
            - ${config-path}/internal/store/meta/record/*.go
            - ${config-path}/internal/store/primary/*.go
            - ${config-path}/pkg/batch/*.go
            - ${config-path}/pkg/queue/*.go
          allow:
            - github.com/spillway-mq/spillway/internal/core/admission$
            - github.com/spillway-mq/spillway/internal/core/catalog$
            - github.com/spillway-mq/spillway/internal/core/claimplan$
            - github.com/spillway-mq/spillway/internal/core/consume$
            - github.com/spillway-mq/spillway/internal/core/cursors$
            - github.com/spillway-mq/spillway/internal/core/inuse$
            - github.com/spillway-mq/spillway/internal/core/logview$
            - github.com/spillway-mq/spillway/internal/core/longpoll$
            - github.com/spillway-mq/spillway/internal/core/move$
            - github.com/spillway-mq/spillway/internal/core/ownership$
            - github.com/spillway-mq/spillway/internal/core/presence$
            - github.com/spillway-mq/spillway/internal/core/produce$
            - github.com/spillway-mq/spillway/internal/core/quota$
            - github.com/spillway-mq/spillway/internal/core/rangeset$
            - github.com/spillway-mq/spillway/internal/core/ratelimit$
            - github.com/spillway-mq/spillway/internal/core/segment$
            - github.com/spillway-mq/spillway/internal/lib/backoff$
            - github.com/spillway-mq/spillway/internal/lib/detached$
            - github.com/spillway-mq/spillway/internal/lib/keylock$
            - github.com/spillway-mq/spillway/internal/lib/lru$
            - github.com/spillway-mq/spillway/internal/lib/notify$
            - github.com/spillway-mq/spillway/internal/lib/parallel$
            - github.com/spillway-mq/spillway/internal/lib/siunit$
            - github.com/spillway-mq/spillway/internal/lib/stall$
            - github.com/spillway-mq/spillway/internal/store/blob$
            - github.com/spillway-mq/spillway/internal/store/diskspace$
            - github.com/spillway-mq/spillway/internal/store/meta$
            - github.com/spillway-mq/spillway/internal/store/meta/record$
            - github.com/spillway-mq/spillway/internal/store/primary$
            - github.com/spillway-mq/spillway/pkg/batch$
            - github.com/spillway-mq/spillway/pkg/queue$

        # Libraries.
        drivers:
          list-mode: lax
          files: ["${config-path}/internal/core/**", "${config-path}/internal/admin/**", "${config-path}/internal/features/**",
            "${config-path}/internal/monitor/**", "${config-path}/internal/background/**", "${config-path}/internal/system/**",
            "${config-path}/pkg/client/*.go", "!$test"]
          deny:
            - {pkg: github.com/aws, desc: &portable "this code runs on any store, so it imports no driver and no AWS library"}
            - {pkg: github.com/spillway-mq/spillway/internal/store/meta/boltmeta, desc: *portable}
            - {pkg: github.com/spillway-mq/spillway/internal/store/meta/dynamometa, desc: *portable}
            - {pkg: github.com/spillway-mq/spillway/internal/store/meta/pgmeta, desc: *portable}
            - {pkg: github.com/spillway-mq/spillway/internal/store/postgres, desc: *portable}
            - {pkg: github.com/spillway-mq/spillway/internal/store/blob/pgblob, desc: *portable}
            - {pkg: github.com/spillway-mq/spillway/internal/store/blob/fileblob, desc: *portable}
            - {pkg: github.com/spillway-mq/spillway/internal/store/blob/s3blob, desc: *portable}
            - {pkg: github.com/spillway-mq/spillway/pkg/client/sigv4, desc: *portable}
        cdk:
          list-mode: lax
          files: [$all, "!${config-path}/infra/**", "!${config-path}/examples/aws-services/orders/main.go", "!${config-path}/tests/external/cdklibrary/**"]
          deny:
            - {pkg: github.com/aws/aws-cdk-go, desc: &cdk only infra, the example of a CDK app and the tests of the CDK packages import the CDK}
            - {pkg: github.com/aws/jsii-runtime-go, desc: *cdk}
            - {pkg: github.com/aws/constructs-go, desc: *cdk}
        lru:
          list-mode: lax
          files: [$all, "!${config-path}/internal/lib/lru/**"]
          deny: [{pkg: github.com/hashicorp/golang-lru, desc: "use internal/lib/lru, which keeps builds fast"}]
        obsolete:
          list-mode: lax
          files: [$all]
          deny:
            - {pkg: math/rand$, desc: "use math/rand/v2, seeded by the caller"}
            - {pkg: io/ioutil, desc: use io and os}
            - {pkg: github.com/pkg/errors, desc: "use errors, and fmt.Errorf with %w"}
            - {pkg: log$, desc: "use log/slog, with a logger that is passed in"}
            - {pkg: github.com/aws/aws-sdk-go$, desc: use aws-sdk-go-v2}

  exclusions:
    generated: strict
    rules:
      # Tests use fixed paths, weak randomness and short-lived connections on purpose.
      - path: _test\.go$
        linters: [gosec, noctx, bodyclose]
      # The CDK deprecates its cloud assembly API in favor of a package that has no Go binding.
      - path: ^infra/(app|spillway/preset_test)\.go$
        linters: [staticcheck]
        text: SA1019
      # The project's tools run what a developer names; that is their purpose.
      - path: ^tools/
        linters: [gosec]
        text: G204|G704
      # Conformance suites are tests that live in packages of their own.
      - path: (^|/)(blobtest|metatest)/
        linters: [gosec]
