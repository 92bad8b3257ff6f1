package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2/awslogs"
	"github.com/aws/constructs-go/constructs/v10"

	"github.com/spillway-mq/spillway/infra/spillway"
	"github.com/spillway-mq/spillway/internal/aws/warming"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/lib/manual"
)

// config is the parsed context.
type config struct {
	stack, version, alarmTopic string
	props                      spillway.Props
	// permissionsBoundary is the ARN of a managed policy, or empty.
	permissionsBoundary string
	// kmsKey and previousKMSKeys are the ARNs of KMS keys.
	kmsKey          string
	previousKMSKeys []string
	// kept holds the settings that the stack outputs for the next deployment (see package deployed).
	kept               map[string]string
	triggers, forwards []declaredTrigger
	sqsSources         []declaredSource
}

// declaredSource is one item of the "sqsSources" setting.
type declaredSource struct {
	topic, queueARN string
	props           spillway.SQSSourceProps
}

// declaredTrigger is one item of the "triggers" or "forwards" setting. Its target names a function or a topic, and its
// timeout is 0 if the item has none.
type declaredTrigger struct {
	topic, subscription, target string
	timeout                     time.Duration
}

// setting is one key of the CDK context. A test checks that docs/reference/aws.md lists them all.
type setting struct {
	key string
	set func(c *config, value string) error
}

func settings() []setting {
	return []setting{
		{"stack", text(func(c *config) *string { return &c.stack })},
		{"version", text(func(c *config) *string { return &c.version })},
		{"code", text(func(c *config) *string { return &c.props.CodeDir })},
		{"preset", either(func(c *config) *spillway.Preset { return &c.props.Preset }, spillway.PresetStandard, spillway.PresetLean)},
		{"arch", func(c *config, v string) error { c.props.Architecture = spillway.Architecture(v); return nil }},
		{"data", func(c *config, v string) (err error) {
			c.props.DestroyData, err = choice(v, "destroy", "keep")
			return err
		}},
		{"bucket", func(c *config, v string) error { existing(c).BucketName = v; return nil }},
		{"table", func(c *config, v string) error { existing(c).TableName = v; return nil }},
		{"uploadExpiryDays", nonNegativeInt(func(c *config, n int) { c.props.UploadExpiry = time.Duration(n) * 24 * time.Hour })},
		{"recoveryDays", nonNegativeInt(func(c *config, n int) { c.props.RecoveryDays = cmp.Or(n, spillway.NoRecovery) })},
		{"tableCapacity", readTableCapacity},
		{"warmWriteUnits", func(c *config, v string) (err error) { c.props.WarmWriteUnits, err = warming.Parse(v); return err }},
		{"kmsKey", func(c *config, v string) error { c.kmsKey = v; return checkKMSKeys(v) }},
		{"previousKmsKeys", func(c *config, v string) error { c.previousKMSKeys = list(v); return checkKMSKeys(list(v)...) }},
		{"auth", func(c *config, v string) error {
			isJWT, err := choice(v, "jwt", "iam")
			if isJWT {
				jwt(c)
			}
			return err
		}},
		{"jwtIssuer", func(c *config, v string) error { jwt(c).Issuer = v; return nil }},
		{"jwtAudience", func(c *config, v string) error { jwt(c).Audience = list(v); return nil }},
		{"jwtScopes", func(c *config, v string) error { jwt(c).Scopes = list(v); return nil }},
		{"sqsKeys", text(func(c *config) *string { return &c.props.SQSKeys })},
		{"corsOrigins", func(c *config, v string) error { c.props.CORSOrigins = list(v); return nil }},
		{"uploadOrigins", func(c *config, v string) error { c.props.UploadOrigins = list(v); return nil }},
		{"rateLimit", number(func(c *config) *float64 { return &c.props.RateLimit })},
		{"burstLimit", number(func(c *config) *float64 { return &c.props.BurstLimit })},
		{"sqsRateLimit", number(func(c *config) *float64 { return &c.props.SQSRateLimit })},
		{"sqsBurstLimit", number(func(c *config) *float64 { return &c.props.SQSBurstLimit })},
		{"functionUrls", optionalBool(func(c *config) **bool { return &c.props.FunctionURLs })},
		{"functionMemory", memory(func(c *config, n int) {
			c.props.Produce.MemoryMiB, c.props.Consume.MemoryMiB, c.props.SQS.MemoryMiB = n, n, n
		})},
		{"fanOutMemory", memory(func(c *config, n int) { c.props.FanOutMemoryMiB = n })},
		{"maxMemory", nonNegativeInt(func(c *config, n int) { c.props.MaxMemoryMiB = n })},
		{"apiConcurrency", nonNegativeInt(func(c *config, n int) {
			c.props.Produce.Concurrency, c.props.Consume.Concurrency, c.props.SQS.Concurrency = n, n, n
		})},
		{"leaderConcurrency", nonNegativeInt(func(c *config, n int) { c.props.Leader.Concurrency = n })},
		{"compactorConcurrency", nonNegativeInt(func(c *config, n int) { c.props.Compactor.Concurrency = n })},
		{"compact", text(func(c *config) *string { return &c.props.Compact })},
		{"defaultRetention", text(func(c *config) *string { return &c.props.DefaultRetention })},
		{"defaultMaxBacklogBytes", text(func(c *config) *string { return &c.props.DefaultMaxBacklogBytes })},
		{"producerLinger", durationOrOff(func(c *config) *time.Duration { return &c.props.ProducerLinger })},
		{"pollPause", durationOrOff(func(c *config) *time.Duration { return &c.props.PollPause })},
		{"pollPauseAfter", durationOrOff(func(c *config) *time.Duration { return &c.props.PollPauseAfter })},
		{"triggers", readTriggers},
		{"forwards", readForwards},
		{"forwardAdmins", func(c *config, v string) error { c.props.ForwardAdmins = list(v); return nil }},
		{"permissionsBoundary", readPermissionsBoundary},
		{"sqsSources", readSQSSources},
		{"webhookAllow", func(c *config, v string) error { c.props.WebhookAllow = list(v); return nil }},
		{"logLevel", text(func(c *config) *string { return &c.props.LogLevel })},
		{"logRetentionDays", func(c *config, v string) (err error) { c.props.LogRetention, err = retention(v); return err }},
		{"tracing", func(c *config, v string) (err error) { c.props.Tracing, err = choice(v, "true", "false"); return err }},
		{"alarmTopic", text(func(c *config) *string { return &c.alarmTopic })},
		{"oldestMessageAge", func(c *config, v string) (err error) {
			c.props.OldestMessageAge, err = time.ParseDuration(v)
			return err
		}},
		{"subscriptionAges", func(c *config, v string) (err error) {
			c.props.SubscriptionAges = make(map[string]time.Duration)
			for _, item := range list(v) {
				name, age, _ := strings.Cut(item, "=")
				if c.props.SubscriptionAges[name], err = time.ParseDuration(age); err != nil {
					return fmt.Errorf("must be TOPIC/SUBSCRIPTION=AGE: %w", err)
				}
			}
			return nil
		}},
		{"dashboard", optionalBool(func(c *config) **bool { return &c.props.Dashboard })},
		{"accessLog", optionalBool(func(c *config) **bool { return &c.props.AccessLog })},
		{"alarms", either(func(c *config) *spillway.AlarmSet { return &c.props.Alarms }, spillway.AlarmsAll, spillway.AlarmsEssential)},
		{"metrics", either(func(c *config) *spillway.MetricsMode { return &c.props.Metrics }, spillway.MetricsAll, spillway.MetricsBulk)},
	}
}

func readTableCapacity(c *config, value string) error {
	if value == "on-demand" {
		return nil
	}
	read, write, _ := strings.Cut(value, "/")
	reads, readErr := strconv.Atoi(read)
	writes, writeErr := strconv.Atoi(write)
	if readErr != nil || writeErr != nil || reads < 1 || writes < 1 {
		return errors.New(tableCapacityRule)
	}
	c.props.TableCapacity = &spillway.TableCapacity{Read: reads, Write: writes}
	return nil
}

func memory(set func(*config, int)) func(*config, string) error {
	return func(c *config, value string) error {
		n, err := strconv.Atoi(value)
		if err != nil || n < 128 || n > 10240 {
			return errors.New(functionMemoryRule)
		}
		set(c, n)
		return nil
	}
}

// The release template rejects invalid values in the same words.
const (
	tableCapacityRule  = "must be on-demand, or READ/WRITE in capacity units, such as 25/25"
	functionMemoryRule = "must be 128 to 10240 (MiB)"
)

// The release template validates a permissions boundary in the same way.
const (
	boundaryPattern = `arn:[a-z-]+:iam::([0-9]{12}|aws):policy/[\w+=,.@/-]+`
	boundaryRule    = "must be the ARN of a managed policy, such as arn:aws:iam::111122223333:policy/NAME"
)

func readPermissionsBoundary(c *config, value string) error {
	if !regexp.MustCompile("^" + boundaryPattern + "$").MatchString(value) {
		return errors.New(boundaryRule)
	}
	c.permissionsBoundary = value
	return nil
}

func checkKMSKeys(keys ...string) error {
	for _, key := range keys {
		if !awsarn.IsKMSKey(key) {
			return fmt.Errorf("%s %s", key, awsarn.KMSKeyRule)
		}
	}
	return nil
}

func readTriggers(c *config, value string) (err error) {
	c.triggers, err = parseTriggers(value, `[\w-]+(?::[\w$-]+)?`, "FUNCTION, with the function's name")
	return err
}

func readForwards(c *config, value string) (err error) {
	c.forwards, err = parseTriggers(value, `[^\s@]+`, "DESTINATION")
	return err
}

func readSQSSources(c *config, value string) error {
	form := regexp.MustCompile(`^(\S+?)\s*=\s*([^\s=]+)$`)
	for _, item := range list(value) {
		fields := strings.Split(item, "@")
		parts := form.FindStringSubmatch(fields[0])
		if len(parts) < 3 || !isQueueARN(parts[2]) {
			return fmt.Errorf("%q must be TOPIC=QUEUE_ARN, such as orders=arn:aws:sqs:us-east-1:111122223333:incoming", item)
		}
		if slices.ContainsFunc(c.sqsSources, func(s declaredSource) bool { return s.queueARN == parts[2] }) {
			return fmt.Errorf("%s is listed twice; a queue can be the source of only one topic", parts[2])
		}
		source := declaredSource{topic: parts[1], queueARN: parts[2]}
		for _, option := range fields[1:] {
			if !source.setOption(option) {
				return fmt.Errorf("%q is not an option of a source, such as @concurrency=5, @batch=100 or @window=2s", "@"+option)
			}
		}
		c.sqsSources = append(c.sqsSources, source)
	}
	return nil
}

// setOption applies NAME=VALUE, and reports whether it is well formed. The construct validates the limits.
func (s *declaredSource) setOption(option string) bool {
	var err error
	switch name, value, _ := strings.Cut(option, "="); name {
	case "concurrency":
		s.props.Concurrency, err = strconv.Atoi(value)
	case "batch":
		s.props.BatchSize, err = strconv.Atoi(value)
	case "window":
		s.props.BatchWindow, err = time.ParseDuration(value)
	default:
		return false
	}
	return err == nil
}

// isQueueARN reports whether text can name a queue of Amazon SQS, which allows a dot only in the suffix of a FIFO queue.
func isQueueARN(text string) bool {
	arn, ok := awsarn.Parse("sqs", strings.TrimSuffix(text, ".fifo"))
	return ok && arn.WellFormed() && !strings.Contains(arn.Name, ".")
}

// parseTriggers parses a list of triggers whose targets match a pattern. targetHelp describes the pattern in errors.
func parseTriggers(value, targetPattern, targetHelp string) (triggers []declaredTrigger, _ error) {
	form := regexp.MustCompile(`^(\S+)/(\S+?)\s*=\s*(` + targetPattern + `)(?:@(\S+))?$`)
	for _, item := range list(value) {
		parts := form.FindStringSubmatch(item)
		if parts == nil {
			return nil, fmt.Errorf("%q must be TOPIC/SUBSCRIPTION=%s, and may end in a timeout such as @90s", item, targetHelp)
		}
		timeout, err := time.ParseDuration(cmp.Or(parts[4], "0"))
		if err != nil {
			return nil, fmt.Errorf("timeout of %q: %w", item, err)
		}
		triggers = append(triggers, declaredTrigger{parts[1], parts[2], parts[3], timeout})
	}
	return triggers, nil
}

// readConfig parses the context. An unknown key that looks like a setting is an error, so that typos are not ignored.
func readConfig(node constructs.Node) (*config, error) {
	c := &config{stack: "Spillway", kept: map[string]string{}}
	c.props.FunctionURLAdmins = []string{"*"} // the app has no grants, so IAM alone decides who may call the function URL
	known := settings()
	all, ok := node.GetAllContext(nil).(map[string]any)
	if !ok {
		return nil, errors.New("the context is not an object")
	}
	ours := regexp.MustCompile(`^[a-z][A-Za-z]*$`)
	for key := range all {
		if ours.MatchString(key) && !slices.ContainsFunc(known, func(s setting) bool { return s.key == key }) {
			return nil, fmt.Errorf("unknown setting %q: %s lists them", key, manual.Link("docs/reference/aws.md#settings"))
		}
	}
	for _, s := range known {
		value, ok := all[s.key]
		if !ok || value == "" {
			continue // an empty value stands for the default
		}
		text := fmt.Sprint(value)
		if err := s.set(c, text); err != nil {
			return nil, fmt.Errorf("setting %s=%v: %w", s.key, value, err)
		}
		if !slices.Contains([]string{"stack", "version", "code"}, s.key) {
			c.kept[s.key] = text
		}
	}
	if c.props.JWT != nil && all["auth"] != "jwt" {
		return nil, errors.New("the jwt… settings require auth=jwt")
	}
	if c.version == "" {
		c.version = buildVersion()
	}
	if c.props.CodeDir == "" {
		root, err := moduleRoot()
		if err != nil {
			return nil, err
		}
		c.props.CodeDir = filepath.Join(root, "build")
	}
	return c, nil
}

// moduleRoot is the folder at or above the working directory that holds go.mod.
func moduleRoot() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir, nil
		}
		parent := filepath.Dir(dir)
		if parent == dir {
			return "", errors.New("no go.mod in this directory or above it; set the directory of the functions with -c code=DIR")
		}
		dir = parent
	}
}

func buildVersion() string {
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" && info.Main.Version != "(devel)" {
		return info.Main.Version
	}
	return "devel"
}

func existing(c *config) *spillway.Existing {
	if c.props.Existing == nil {
		c.props.Existing = &spillway.Existing{}
	}
	return c.props.Existing
}

func jwt(c *config) *spillway.JWT {
	if c.props.JWT == nil {
		c.props.JWT = &spillway.JWT{}
	}
	return c.props.JWT
}

func text(field func(*config) *string) func(*config, string) error {
	return func(c *config, v string) error { *field(c) = v; return nil }
}

// optionalBool parses a setting whose field is nil until it is given, so that the preset can decide.
func optionalBool(field func(*config) **bool) func(*config, string) error {
	return func(c *config, v string) error {
		on, err := choice(v, "true", "false")
		*field(c) = &on
		return err
	}
}

// either parses a setting whose two values are constants of the construct.
func either[T ~string](field func(*config) *T, a, b T) func(*config, string) error {
	return func(c *config, v string) error {
		_, err := choice(v, string(a), string(b))
		*field(c) = T(v)
		return err
	}
}

func number(field func(*config) *float64) func(*config, string) error {
	return func(c *config, v string) (err error) {
		*field(c), err = strconv.ParseFloat(v, 64)
		return err
	}
}

// durationOrOff parses a setting that 0s turns off. The props use a negative value for that, because 0 selects the default.
func durationOrOff(field func(*config) *time.Duration) func(*config, string) error {
	return func(c *config, v string) error {
		d, err := time.ParseDuration(v)
		if d < 0 {
			return errors.New("must not be negative")
		}
		*field(c) = cmp.Or(d, -1)
		return err
	}
}

func nonNegativeInt(set func(*config, int)) func(*config, string) error {
	return func(c *config, v string) error {
		n, err := strconv.Atoi(v)
		if err == nil && n < 0 {
			err = errors.New("must not be negative")
		}
		if err == nil {
			set(c, n)
		}
		return err
	}
}

// choice parses a setting with two values.
func choice(v, yes, no string) (bool, error) {
	if v != yes && v != no {
		return false, fmt.Errorf("must be %s or %s", yes, no)
	}
	return v == yes, nil
}

func list(v string) []string {
	var out []string
	for item := range strings.SplitSeq(v, ",") {
		item = strings.TrimSpace(item)
		if item != "" {
			out = append(out, item)
		}
	}
	return out
}

// logRetentions has the numbers of days that CloudWatch accepts, and 0 for forever.
var logRetentions = map[int]awslogs.RetentionDays{
	0: awslogs.RetentionDays_INFINITE, 1: awslogs.RetentionDays_ONE_DAY, 3: awslogs.RetentionDays_THREE_DAYS,
	5: awslogs.RetentionDays_FIVE_DAYS, 7: awslogs.RetentionDays_ONE_WEEK, 14: awslogs.RetentionDays_TWO_WEEKS,
	30: awslogs.RetentionDays_ONE_MONTH, 60: awslogs.RetentionDays_TWO_MONTHS, 90: awslogs.RetentionDays_THREE_MONTHS,
	120: awslogs.RetentionDays_FOUR_MONTHS, 150: awslogs.RetentionDays_FIVE_MONTHS, 180: awslogs.RetentionDays_SIX_MONTHS,
	365: awslogs.RetentionDays_ONE_YEAR, 400: awslogs.RetentionDays_THIRTEEN_MONTHS, 545: awslogs.RetentionDays_EIGHTEEN_MONTHS,
	731: awslogs.RetentionDays_TWO_YEARS, 1096: awslogs.RetentionDays_THREE_YEARS, 1827: awslogs.RetentionDays_FIVE_YEARS,
	2192: awslogs.RetentionDays_SIX_YEARS, 2557: awslogs.RetentionDays_SEVEN_YEARS, 2922: awslogs.RetentionDays_EIGHT_YEARS,
	3288: awslogs.RetentionDays_NINE_YEARS, 3653: awslogs.RetentionDays_TEN_YEARS,
}

// logRetentionDays returns the values of the setting in ascending order.
func logRetentionDays() (values []string) {
	for _, days := range slices.Sorted(maps.Keys(logRetentions)) {
		values = append(values, strconv.Itoa(days))
	}
	return values
}

// retention converts a number of days to a log retention.
func retention(v string) (awslogs.RetentionDays, error) {
	if days, err := strconv.Atoi(v); err == nil && logRetentions[days] != "" {
		return logRetentions[days], nil
	}
	return "", fmt.Errorf("must be %s, or 0 to keep them forever", strings.Join(logRetentionDays()[1:], ", "))
}
