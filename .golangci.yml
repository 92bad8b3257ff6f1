# golangci-lint, v2 format. A linter is on because it finds bugs or holds a house rule; whatever is
# off or loosened says why. One finding is silenced in place, naming its linter and the reason:
#   //nolint:gosec // the name comes from our own listing
version: "2"

run:
  timeout: 10m
  # Two: what a small CI machine has.
  concurrency: 2
  build-tags: [localstack, rie, peers, clients, moreclients, packaging] # else localstack-tests, functions/contract, tests/external/clients, tests/external/packaging and a test of bench would not be seen

issues:
  # Show everything at once.
  max-issues-per-linter: 0
  max-same-issues: 0

formatters:
  # gofumpt is a step of its own (make fmt-check), pinned by tools/install.
  enable: []

linters:
  default: none
  enable:
    - bodyclose # an HTTP body left open leaks its connection
    - depguard # the arrows between the layers
    - errcheck
    - errorlint # wrapped errors are compared with errors.Is and errors.As
    - funlen # functions under 70 lines
    - gochecknoinits # no registration in init
    - gocritic
    - gosec
    - govet
    - ineffassign
    - interfacebloat # interfaces of 7 methods at most
    - misspell
    - nilerr # an error that was seen and then dropped
    - noctx # every request and command carries a context
    - nolintlint
    - revive # exported things have a comment; at most 5 parameters
    - staticcheck
    - unconvert
    - unused
  # Not on, and why:
  #   exhaustive       a switch over error kinds has a sensible default; listing all hides it
  #   gochecknoglobals cannot tell a table from state; tools/checks looks for package variables
  #                    that change, which is what the rule is about
  #   lll              gofumpt and readers decide on line length
  #   wrapcheck        errors are wrapped where something is known, not at every return
  #   mnd, dupl, gocognit, cyclop
  #                    numbers for what a review judges better; funlen bounds the worst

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
    funlen:
      lines: 70
      # Off: the lines bound it, and short statements should not be joined to please a counter.
      statements: -1
      ignore-comments: true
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
    interfacebloat:
      max: 7
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      enable-default-rules: false
      rules:
        - name: argument-limit
          arguments: [5]
          exclude: [TEST]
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

    # The layers. Imports point downward only (ARCHITECTURE.md). Each rule names the files it is
    # for; a file may fall under several. `strict` allows only what is listed; `lax` allows all
    # but what is denied, and the longer of two matching entries wins. A name that ends in $ is
    # exact, otherwise it is a prefix. The layers bind shipped code; tests may import memory
    # drivers and conformance suites as they like, and have a rule of their own.
    depguard:
      rules:
        everywhere:
          list-mode: lax
          files: [$all]
          deny:
            - {pkg: math/rand$, desc: "use math/rand/v2, seeded by the caller"}
            - {pkg: io/ioutil, desc: use io and os}
            - {pkg: github.com/pkg/errors, desc: "use errors, and fmt.Errorf with %w"}
            - {pkg: log$, desc: "use log/slog, with a logger that is passed in"}
            - {pkg: github.com/aws/aws-sdk-go$, desc: use aws-sdk-go-v2}

        # Who knows which library.
        aws-sdk:
          list-mode: lax
          files:
            - $all
            - "!${config-path}/internal/store/meta/dynamometa/**"
            - "!${config-path}/internal/store/blob/s3blob/**"
            - "!${config-path}/internal/transport/sqsauth/*_test.go" # the SDK signs what they check
            - "!${config-path}/internal/transport/sqsapi/*_test.go" # and is their client
            - "!${config-path}/tests/external/clients/**"
            - "!${config-path}/internal/aws/cloud/**"
            - "!${config-path}/pkg/client/sigv4/**" # a package of its own, so that pkg/client stays free of AWS
            - "!${config-path}/functions/**"
            - "!${config-path}/infra/**"
            - "!${config-path}/cmd/**"
            - "!${config-path}/localstack-tests/**"
            - "!${config-path}/bench/internal/systems/sqs/**"
          deny:
            - {pkg: github.com/aws/aws-sdk-go-v2, desc: &aws "only the AWS drivers, internal/aws/cloud, pkg/client/sigv4, functions, infra and cmd know AWS"}
            - {pkg: github.com/aws/smithy-go, desc: *aws}
        aws-lambda:
          list-mode: lax
          files: [$all, "!${config-path}/functions/**", "!${config-path}/localstack-tests/handlers/**"]
          deny: [{pkg: github.com/aws/aws-lambda-go, desc: only functions know Lambda}]
        aws-infra:
          list-mode: lax
          files: [$all, "!${config-path}/infra/**"]
          deny:
            - {pkg: github.com/aws/aws-cdk-go, desc: only infra knows the CDK}
            - {pkg: github.com/aws/jsii-runtime-go, desc: only infra knows the CDK}
            - {pkg: github.com/aws/constructs-go, desc: only infra knows the CDK}
        porcupine:
          list-mode: lax
          files: [$all, "!${config-path}/tests/support/history/**"]
          deny: [{pkg: github.com/anishathalye/porcupine, desc: only tests/support/history knows the checker}]
        bbolt:
          list-mode: lax
          # The soak's audit and the files of earlier versions are read and written without the driver that they judge.
          files: [$all, "!${config-path}/internal/store/meta/boltmeta/**", "!${config-path}/tests/crash/soak/audit_test.go", "!${config-path}/tests/compat/text_test.go"]
          deny: [{pkg: go.etcd.io/bbolt, desc: only internal/store/meta/boltmeta knows its database}]
        parquet:
          list-mode: lax
          files: [$all, "!${config-path}/internal/lib/parquet/**"]
          deny: [{pkg: github.com/parquet-go/parquet-go, desc: only internal/lib/parquet knows the library}]
        system-calls:
          list-mode: lax
          files: ["${config-path}/pkg/**", "!${config-path}/internal/store/blob/fileblob/**", "!${config-path}/internal/server/**"]
          deny: [{pkg: golang.org/x/sys, desc: only the file driver and the server depend on the operating system}]

        # Test machinery and programs are not for packages.
        product:
          list-mode: lax
          files: ["${config-path}/pkg/**", "${config-path}/cmd/spillway/**", "${config-path}/functions/**", "${config-path}/infra/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway/tests, desc: what is under tests/ is for tests and cmd/spillway-sim}]
        below-programs:
          list-mode: lax
          files: ["${config-path}/pkg/**"]
          deny:
            - {pkg: github.com/spillway-mq/spillway/cmd, desc: no package imports a program}
            - {pkg: github.com/spillway-mq/spillway/functions, desc: no package imports a function}
            - {pkg: github.com/spillway-mq/spillway/infra, desc: no package imports the infrastructure app}

        # The domain, and the contracts without their drivers.
        domain:
          list-mode: strict
          files: ["${config-path}/pkg/queue/**", "${config-path}/internal/store/blob/*.go", "${config-path}/internal/store/meta/*.go", "!$test"]
          allow: [$gostd, &queue github.com/spillway-mq/spillway/pkg/queue$]
        # The batch format and the wire types stand apart, so that the client can use them.
        batch:
          list-mode: strict
          files: ["${config-path}/pkg/batch/**", "!$test"]
          allow: [$gostd, github.com/klauspost/compress, *queue]
        wire:
          list-mode: strict
          files: ["${config-path}/pkg/httpapi/wire/**", "!$test"]
          allow: [$gostd, &batch github.com/spillway-mq/spillway/pkg/batch, *queue]

        # Drivers and conformance suites.
        blob:
          list-mode: lax
          files: ["${config-path}/internal/store/blob/**", "!$test"]
          deny: &driver
            - {pkg: github.com/spillway-mq/spillway, desc: "a driver or suite knows the domain and its contract, and no other driver"}
            - {pkg: github.com/klauspost/compress, desc: bytes are opaque to a store; compression belongs to pkg/batch}
          allow: [*queue, &blob github.com/spillway-mq/spillway/internal/store/blob$]
        meta:
          list-mode: lax
          files: ["${config-path}/internal/store/meta/**", "!${config-path}/internal/store/meta/dynamometa/dynamotest/**", "!$test"]
          deny: *driver
          allow: [*queue, &meta github.com/spillway-mq/spillway/internal/store/meta$]
        wrappers:
          list-mode: lax
          files: ["${config-path}/internal/store/meter/**", "${config-path}/tests/support/fault/**", "${config-path}/tests/support/storetimes/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "a wrapper knows the contracts and the domain, and nothing else of ours"}]
          allow: [*queue, *blob, *meta]

        mechanisms:
          list-mode: lax
          files:
            - "${config-path}/internal/engine/segment/**"
            - "${config-path}/internal/store/lease/**"
            - "${config-path}/internal/lib/notify/**"
            - "${config-path}/internal/lib/keylock/**"
            - "${config-path}/internal/lib/tasks/**"
            - "${config-path}/internal/lib/parquet/**"
            - "${config-path}/internal/store/bucketowner/**"
            - "${config-path}/internal/lib/backup/**"
            - "!$test"
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "a mechanism knows contracts, pkg/batch and the domain; no use case, no driver, no other mechanism"}]
          allow: [*queue, *blob, *meta, *batch]

        # Use cases. Sideways arrows: produce and consume -> topics, delay; delay, scale and readers -> topics;
        # messageage and redrive -> topics, consume; no others.
        topics-and-compact:
          list-mode: lax
          files: ["${config-path}/internal/engine/topics/**", "${config-path}/internal/jobs/compact/**", "${config-path}/internal/jobs/fsck/**", "!$test"]
          deny: &use-case [{pkg: github.com/spillway-mq/spillway, desc: "a use case knows mechanisms, contracts and the domain, and only the use cases that .golangci.yml lists; no edge, no driver"}]
          allow:
            - &amount github.com/spillway-mq/spillway/internal/lib/amount
            - *queue
            - *blob
            - *meta
            - *batch
            - &segment github.com/spillway-mq/spillway/internal/engine/segment
            - &lease github.com/spillway-mq/spillway/internal/store/lease
            - &notify github.com/spillway-mq/spillway/internal/lib/notify
            - &keylock github.com/spillway-mq/spillway/internal/lib/keylock
        delay-and-scale:
          list-mode: lax
          files: ["${config-path}/internal/engine/delay/**", "${config-path}/internal/jobs/scale/**", "${config-path}/internal/engine/readers/**", "!$test"]
          deny: *use-case
          allow: [&topics github.com/spillway-mq/spillway/internal/engine/topics, *queue, *blob, *meta, *batch, *segment, *lease, *notify, *keylock]
        produce-and-consume:
          list-mode: lax
          files: ["${config-path}/internal/engine/produce/**", "${config-path}/internal/engine/consume/*.go", "!$test"]
          deny: *use-case
          allow: [*topics, &delay github.com/spillway-mq/spillway/internal/engine/delay, *queue, *blob, *meta, *batch, *segment, *lease, *notify, *keylock]
        schedule:
          list-mode: lax
          files: ["${config-path}/internal/engine/schedule/**", "!$test"]
          deny: *use-case
          allow: [*topics, github.com/spillway-mq/spillway/internal/engine/produce, *queue, *meta]
        messageage:
          list-mode: lax
          files: ["${config-path}/internal/jobs/messageage/**", "${config-path}/internal/engine/redrive/**", "!$test"]
          deny: *use-case
          allow: [*topics, &consume github.com/spillway-mq/spillway/internal/engine/consume, *queue, *blob, *meta, *batch, *segment, *lease, *notify, *keylock]
        trigger:
          list-mode: lax
          files: ["${config-path}/internal/engine/trigger/*.go", "${config-path}/internal/engine/consume/framing/**", "!$test"]
          deny: *use-case
          allow: [*topics, *consume, github.com/spillway-mq/spillway/pkg/httpapi/wire, *queue, *blob, *meta, *batch]

        # Edges.
        target:
          list-mode: lax
          files: ["${config-path}/internal/transport/target/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: a target is given its batches; it knows no store}]
          allow: [&trigger github.com/spillway-mq/spillway/internal/engine/trigger, github.com/spillway-mq/spillway/internal/aws/invoke, github.com/spillway-mq/spillway/internal/transport/sqsmsg, *queue]
        httpapi:
          list-mode: lax
          files: ["${config-path}/internal/transport/rest/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "the HTTP edge knows use cases and what is below them; no other edge, no driver"}]
          allow:
            - &httpapi github.com/spillway-mq/spillway/internal/transport/rest
            - *trigger
            - &produce github.com/spillway-mq/spillway/internal/engine/produce
            - &scale github.com/spillway-mq/spillway/internal/jobs/scale
            - &schedule github.com/spillway-mq/spillway/internal/engine/schedule
            - &readers github.com/spillway-mq/spillway/internal/engine/readers
            - &compact github.com/spillway-mq/spillway/internal/jobs/compact
            - *consume
            - *delay
            - *topics
            - *queue
            - *blob
            - *meta
            - *batch
            - *segment
            - *lease
            - *notify
            - *keylock
        sqsapi:
          list-mode: lax
          files: ["${config-path}/internal/transport/sqsapi/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "the SQS edge knows use cases, and the HTTP edge that mounts it; no driver"}]
          allow: [&sqsapi github.com/spillway-mq/spillway/internal/transport/sqsapi, github.com/spillway-mq/spillway/internal/system, &redrive github.com/spillway-mq/spillway/internal/engine/redrive, *httpapi, *produce, *consume, *delay, *topics, *queue, *meta, *batch]
        sqsauth:
          list-mode: strict
          files: ["${config-path}/internal/transport/sqsauth/**", "!$test"]
          allow: [$gostd, *sqsapi, *httpapi, *queue]
        assembly:
          list-mode: lax
          files: ["${config-path}/internal/system/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: the assembly is given its stores; it knows no driver and no program}]
          allow:
            - github.com/spillway-mq/spillway/docs
            - github.com/spillway-mq/spillway/internal/engine/trigger
            - &messageage github.com/spillway-mq/spillway/internal/jobs/messageage
            - *schedule
            - *readers
            - *httpapi
            - *produce
            - *scale
            - *compact
            - *redrive
            - &fsck github.com/spillway-mq/spillway/internal/jobs/fsck
            - *consume
            - *delay
            - *topics
            - *queue
            - *blob
            - *meta
            - *batch
            - *segment
            - *lease
            - *notify
            - *keylock
        dryrun:
          list-mode: lax
          files: ["${config-path}/internal/server/dryrun/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: a dry run is the assembly on stores in memory; it knows no driver that persists}]
          allow:
            - github.com/spillway-mq/spillway/internal/system
            - github.com/spillway-mq/spillway/internal/store/blob/memblob
            - github.com/spillway-mq/spillway/internal/store/meta/memmeta
            - github.com/spillway-mq/spillway/internal/store/meta/overlaymeta
            - *httpapi
            - *sqsapi
            - *trigger
            - *topics
        background:
          list-mode: lax
          files: ["${config-path}/internal/jobs/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "the background work knows the use cases that do it, and leases; no edge, no driver"}]
          allow: [*delay, *compact, *redrive, *scale, *schedule, *queue, *lease]
        server:
          list-mode: lax
          files: ["${config-path}/internal/server/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: the server is given its stores; it knows no driver and no program}]
          allow:
            - github.com/spillway-mq/spillway/internal/system
            - github.com/spillway-mq/spillway/internal/jobs
            - *sqsapi
            - github.com/spillway-mq/spillway/internal/transport/sqsauth
            - github.com/spillway-mq/spillway/internal/store/meter
            - github.com/spillway-mq/spillway/internal/lib/tasks
            - *trigger
            - github.com/spillway-mq/spillway/internal/lib/parquet
            - *compact
            - *consume
            - *messageage
            - *httpapi
            - *fsck
            - *delay
            - *scale
            - *topics
            - *queue
            - *blob
            - *meta
            - *lease
            - *notify
        fleet:
          list-mode: lax
          files: ["${config-path}/internal/server/fleet/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: a fleet's process is internal/server on the stores of internal/aws/cloud}]
          allow: [github.com/spillway-mq/spillway/internal/aws/cloud, github.com/spillway-mq/spillway/internal/server/dryrun, github.com/spillway-mq/spillway/internal/server, github.com/spillway-mq/spillway/internal/system, github.com/spillway-mq/spillway/internal/store/meter, *fsck, *trigger, *topics, *queue]
        client:
          list-mode: lax
          files: ["${config-path}/pkg/client/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "the client is linked into other people's programs; it knows the wire types, pkg/batch and the domain"}]
          allow: [github.com/spillway-mq/spillway/pkg/client, github.com/spillway-mq/spillway/pkg/httpapi/wire, *batch, *queue]
        client-without-aws:
          list-mode: lax
          files: ["${config-path}/pkg/client/*.go", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway/pkg/client/sigv4, desc: who links the client need not link the SDK of AWS}]

        # What tests judge by, and the simulator, which drives everything below the edges on the memory drivers.
        history:
          list-mode: lax
          files: ["${config-path}/tests/support/history/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "the models say what clients may see; they know the domain's words, and nothing of how it is done"}]
          allow: [*queue]
        sim:
          list-mode: lax
          files: ["${config-path}/tests/sim/**", "!$test"]
          deny: [{pkg: github.com/spillway-mq/spillway, desc: "the simulator runs the assembled use cases on the memory drivers; no edge, no other driver"}]
          allow:
            - github.com/spillway-mq/spillway/tests/support/history
            - github.com/spillway-mq/spillway/tests/support/leases
            - github.com/spillway-mq/spillway/internal/engine/trigger
            - *schedule
            - github.com/spillway-mq/spillway/tests/support/storetimes
            - github.com/spillway-mq/spillway/internal/system
            - github.com/spillway-mq/spillway/internal/store/meta/memmeta
            - github.com/spillway-mq/spillway/internal/store/blob/memblob
            - *produce
            - *scale
            - *compact
            - *fsck
            - *consume
            - *delay
            - *topics
            - *queue
            - *blob
            - *meta
            - *batch
            - *segment
            - *lease
            - *notify
            - *keylock

        # Tests of the lower layers stay below the edges, or they would become slow and break
        # with every change above them. Whole-system tests live in tests/.
        tests:
          list-mode: lax
          files:
            - $test
            - "!${config-path}/internal/transport/rest/**"
            - "!${config-path}/internal/transport/sqsapi/**"
            - "!${config-path}/internal/transport/sqsauth/**"
            - "!${config-path}/pkg/local/**"
            - "!${config-path}/pkg/spillwaytest/**"
            - "!${config-path}/internal/server/**"
            - "!${config-path}/pkg/client/**"
            - "!${config-path}/cmd/**"
            - "!${config-path}/functions/**"
            - "!${config-path}/infra/**"
            - "!${config-path}/tests/**"
            - "!${config-path}/localstack-tests/**"
          deny:
            - {pkg: github.com/spillway-mq/spillway/internal/transport/rest, desc: &edge "test this package without an edge, or put the test in tests/"}
            - {pkg: github.com/spillway-mq/spillway/pkg/local, desc: *edge}
            - {pkg: github.com/spillway-mq/spillway/pkg/client, desc: *edge}

  exclusions:
    generated: strict
    rules:
      # A test is a story told in order; cutting it up to please a counter hides the story. Its
      # file is bounded by tools/checks.
      - path: _test\.go$
        linters: [funlen, gosec, noctx, bodyclose]
      # The project's tools run what a developer names; that is their purpose.
      - path: ^tools/
        linters: [gosec]
        text: G204|G704
      # Conformance suites are tests that live in packages of their own.
      - path: (^|/)(blobtest|metatest)/
        linters: [funlen, gosec]
