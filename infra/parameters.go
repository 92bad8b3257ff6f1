package main

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/infra/spillway"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/aws/preset"
	"github.com/spillway-mq/spillway/internal/aws/warming"
	"github.com/spillway-mq/spillway/internal/config/stacks"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
)

// parameter is a setting that is exposed as a template parameter of the same name.
type parameter struct {
	name, about, def string
	allowed          []string
	// given is a unique placeholder that is passed to the construct, which accepts no reference to the parameter. leaf is
	// the placeholder as it appears in the template. value replaces it there; by default that is the parameter itself.
	given       string
	leaf, value any
	// pattern overrides the default pattern that a string value must match. constraint says in words what is accepted.
	pattern, constraint string
	// unit is the suffix that follows the number in the setting, such as "s".
	unit string
}

// limit matches one limit of a retention. The template cannot validate more. If an invalid value passes, new topics
// keep everything and the leader logs the reason.
const limit = `((age|bytes|consumed)=)?[0-9]+([mhd]|[MGT]i?B)`

// memoryPattern matches 128 to 10240, or nothing.
const memoryPattern = "(12[89]|1[3-9][0-9]|[2-9][0-9]{2}|[1-9][0-9]{3}|10[01][0-9]{2}|102[0-3][0-9]|10240)?"

// The placeholders that only a variant passes to the construct.
const (
	audiencePlaceholder                 = "placeholder-audience"
	originPlaceholder                   = "https://placeholder-7130015.example"
	readsPlaceholder, writesPlaceholder = 7130009.0, 7130010.0
	warmPlaceholder                     = 7130014.0
)

const uploadOriginPlaceholder = "https://placeholder-7130017.example"

const adminPlaceholder = "arn:aws:iam::000007130012:role/placeholder"

const boundaryPlaceholder = "arn:aws:iam::000007130013:policy/placeholder"

// There are two previous keys, so that the template has a list wherever it may need one.
const (
	keyPlaceholder                                   = "arn:aws:kms:us-east-1:000007130016:key/placeholder"
	previousKeyPlaceholder1, previousKeyPlaceholder2 = keyPlaceholder + "1", keyPlaceholder + "2"
	previousKeysPlaceholder                          = previousKeyPlaceholder1 + "," + previousKeyPlaceholder2
)

// originPattern matches what browsers send as their origin. Any other value would match no request.
const originPattern = `(\*|[a-z][a-z0-9+.-]*://[^/,\s]+)`

const (
	originsPattern = "(" + originPattern + "(," + originPattern + ")*)?"
	originsRule    = "must be * or origins such as https://app.example, without a path or a final slash"
)

// parameters returns the settings that a release offers. One that changes the structure of the template also needs an
// entry in conditions and in variants, and possibly in combinations.
func parameters() []parameter {
	return append([]parameter{
		{name: "arch", about: "Processor of the functions", def: "arm64", allowed: []string{"arm64", "amd64"}},
		{
			name: "logLevel", about: "Lowest level that the functions log", def: "info", allowed: []string{"debug", "info", "warn", "error"},
			given: "debug", leaf: "debug",
		},
		{
			name: "logRetentionDays", about: "Days that logs are kept, also after the stack is deleted. 0 keeps them forever", def: "30",
			allowed: logRetentionDays(), given: "3288", leaf: 3288.0, value: when("KeepsLogsForever", noValue(), ref("logRetentionDays")),
		},
		{
			name: "defaultRetention", about: "Retention of topics that are created without one, as in 7d, 100GB or 7d,100GB,consumed=1h", def: "forever",
			given: "7130004MB", leaf: "7130004MB", pattern: "forever|" + limit + "(," + limit + ")*",
		},
		{
			name: "defaultMaxBacklogBytes", about: "Backlog at which new topics refuse sends, as in 10GB, or 0 for no limit", def: "0",
			given: "7130057MB", leaf: "7130057MB", pattern: "[0-9]{1,15}|[0-9]{1,9}(kB|KiB|Mi?B)|[0-9]{1,6}Gi?B|[0-9]{1,3}Ti?B",
		},
		{
			name: "producerLinger", about: "How long Go producers let a batch wait for more messages, as in 20ms, from 0s to 1s", def: "5ms",
			given: "713.0007ms", leaf: "713.0007ms", pattern: "[0-9]{1,3}ms|[01]s",
		},
		{name: "rateLimit", about: "Requests per second on each route of the native API", def: "2000", given: "7130001", leaf: 7130001.0},
		{name: "burstLimit", about: "Burst limit for requests on each route of the native API", def: "1250", given: "7130002", leaf: 7130002.0},
		{name: "sqsRateLimit", about: "Requests per second of all SQS clients; ideally the account's quota", def: "2500", given: "7130005", leaf: 7130005.0},
		{name: "sqsBurstLimit", about: "Burst limit for requests of all SQS clients; ideally the account's quota", def: "1250", given: "7130006", leaf: 7130006.0},
		{
			name: "oldestMessageAge", about: "Age of an unconsumed message that raises an alarm, in seconds", def: "900",
			given: "7130003s", leaf: 7130003.0, unit: "s",
		},
		{name: "alarmTopic", about: "ARN of an SNS topic that gets the alarms", pattern: `(arn:[^"\\\s]+)?`},
		{name: "auth", about: "Callers are authorized by IAM or by tokens (JWT)", def: "iam", allowed: []string{"iam", "jwt"}},
		{name: "jwtIssuer", about: "With auth=jwt: https URL of the issuer"},
		{name: "jwtAudience", about: "With auth=jwt: accepted audiences, separated by commas without spaces"},
		{
			name: "corsOrigins", about: "Origins that may call the API and use presigned URLs from a browser, separated by commas without spaces",
			pattern: originsPattern, constraint: originsRule, leaf: originPlaceholder,
		},
		{
			name: "uploadOrigins", about: "Further origins that may use presigned URLs but not the API, separated by commas without spaces. " +
				"Unlike corsOrigins, they may depend on a function that has a grant",
			pattern: originsPattern, constraint: originsRule, given: uploadOriginPlaceholder, leaf: uploadOriginPlaceholder,
		},
		{name: "sqsKeys", about: "Complete ARN of a secret with the keys that may call the SQS and SNS APIs", pattern: "(" + awsarn.SecretPattern + ")?"},
		{
			name: "forwardAdmins", about: "ARNs of the roles and users that may forward to any topic, separated by commas without spaces, or *",
			given: adminPlaceholder, leaf: adminPlaceholder, pattern: `(\*|arn:[^"\\\s]+)?`,
		},
		{
			name: "permissionsBoundary", about: "ARN of a managed policy that is the permissions boundary of every role",
			pattern: "(" + boundaryPattern + ")?", constraint: boundaryRule,
			given: boundaryPlaceholder, leaf: boundaryPlaceholder, value: when("HasBoundary", ref("permissionsBoundary"), noValue()),
		},
		{
			name: "warmWriteUnits", about: "Write units per second to warm the table for, at a one-time charge. " +
				"DynamoDB refuses less than the table already has. Default: 0, which is no warming",
			pattern: warming.Pattern, constraint: warming.Rule, leaf: warmPlaceholder,
		},
		{
			name: "kmsKey", about: "ARN of a KMS key for the table, the bucket and the logs. " +
				"To change it, first add the new key to previousKmsKeys, and swap the two in a second update",
			pattern: "(" + awsarn.KMSKeyPattern + ")?", constraint: awsarn.KMSKeyRule, leaf: keyPlaceholder,
		},
		{
			name: "previousKmsKeys", about: "ARNs of further KMS keys that objects may be encrypted with, separated by commas without spaces",
			pattern: "(" + awsarn.KMSKeyPattern + "(," + awsarn.KMSKeyPattern + ")*)?", leaf: previousKeysPlaceholder,
			constraint: "must be separated by commas without spaces, and each " + awsarn.KMSKeyRule,
		},
		{name: "bucket", about: "Bucket of an earlier deployment to use, together with its table"},
		{name: "table", about: "Table of an earlier deployment to use, together with its bucket"},
	}, costParameters()...)
}

// costParameters returns the preset and the settings that lower the cost. They are empty unless they are given, so
// that the stack does not remember what the preset implies.
func costParameters() []parameter {
	standard, lean := preset.Defaults(preset.Standard), preset.Defaults(preset.Lean)
	withDefaults := func(p parameter) parameter {
		p.about += ". Default: " + standard.Values()[p.name]
		if value := lean.Values()[p.name]; value != standard.Values()[p.name] {
			p.about += "; lean: " + value
		}
		return p
	}
	oneOf := func(name, about, a, b string) parameter {
		return parameter{name: name, about: about, allowed: []string{"", a, b}, constraint: "must be " + a + " or " + b}
	}
	return []parameter{
		oneOf("preset", "Defaults of the settings that are empty. Default: standard. lean costs least, and gives up point-in-time restore: "+
			"it ends the restore window of an existing stack", preset.Standard, preset.Lean),
		withDefaults(oneOf("dashboard", "Whether there is a CloudWatch dashboard", "true", "false")),
		withDefaults(oneOf("accessLog", "Whether API Gateway logs every request", "true", "false")),
		withDefaults(oneOf("alarms", "Whether there are all alarms or three essential ones", preset.AlarmsAll, preset.AlarmsEssential)),
		withDefaults(oneOf("metrics", "Whether metrics are written per request or in bulk", preset.MetricsAll, preset.MetricsBulk)),
		withDefaults(oneOf("functionUrls", "Whether the APIs are also served at function URLs, without a gateway charge", "true", "false")),
		withDefaults(parameter{
			name: "recoveryDays", about: "Days that the table and bucket can be restored. 0 ends the restore window",
			pattern: "([12]?[0-9]|3[0-5])?", constraint: "must be 0 to 35",
			given: "23", leaf: 23.0, value: when("HasRecoveryDays", ref("recoveryDays"), standard.RecoveryDays),
		}),
		withDefaults(parameter{
			name: "functionMemory", about: "MiB of memory of the functions produce, consume and sqs",
			pattern: memoryPattern, constraint: functionMemoryRule,
			given: "7130", leaf: 7130.0,
			value: when("HasFunctionMemory", ref("functionMemory"), when("Lean", lean.FunctionMemoryMiB, standard.FunctionMemoryMiB)),
		}),
		withDefaults(parameter{
			name: "pollPause", about: "Longest pause between the polls of an idle worker. With 0s, workers wait in long polls, which Lambda bills",
			pattern: `(0|[0-9]{1,4}ms|[1-5]?[0-9](\.[0-9]{1,9})?s|60s|1m(0s)?)?`, constraint: "must be a duration from 0s to 60s",
			given: "1.7130011s", leaf: "1.7130011s",
			value: when("HasPollPause", ref("pollPause"), standard.PollPause.String()),
		}),
		withDefaults(parameter{
			name: "pollPauseAfter", about: "How long a worker keeps using long polls after a message, before pollPause applies",
			pattern: `(0|[0-9]{1,3}s|[1-5]?[0-9]m([1-5]?[0-9]s)?|60m|1h(0m0s)?)?`, constraint: "must be a duration from 0s to 1h, such as 30s or 5m",
			given: "1.7130013s", leaf: "1.7130013s",
			value: when("HasPollPauseAfter", ref("pollPauseAfter"), standard.PollPauseAfter.String()),
		}),
		{
			name: "fanOutMemory", about: fmt.Sprint("MiB of memory of the function that serves the forwards and SNS subscribers of busy topics. Default: ", preset.FanOutMemoryMiB),
			pattern: memoryPattern, constraint: functionMemoryRule,
			given: "7131", leaf: 7131.0,
			value: when("HasFanOutMemory", ref("fanOutMemory"), when("HasMaxMemory", ref("maxMemory"), preset.FanOutMemoryMiB)),
		},
		{
			name: "maxMemory", about: "MiB to which the default memory of every function is limited. Some new accounts allow only 512. " +
				"Do not set functionMemory or fanOutMemory higher. Default: no limit",
			// CloudFormation cannot compare numbers. None of these exceeds fanout's default, and only the lowest affects other functions.
			allowed: []string{"", "512", "1024", "2048", "3008"}, constraint: "must be 512, 1024, 2048 or 3008 (MiB)",
		},
		{
			name: "apiConcurrency", about: "Reserved concurrency of each of the functions produce, consume and sqs. Default: 0, which is unlimited",
			pattern: "(0|[1-9][0-9]*)?", constraint: "must be a number of instances, or 0 for no limit",
			given: "7130008", leaf: 7130008.0, value: when("ReservesConcurrency", ref("apiConcurrency"), noValue()),
		},
		{
			name: "tableCapacity", about: "Provisioned capacity units of the table, as READ/WRITE. Default: on-demand",
			pattern: "(on-demand|[1-9][0-9]*/[1-9][0-9]*)?", constraint: tableCapacityRule,
		},
	}
}

// conditions returns the conditions that the variants and the replacements refer to.
func conditions() object {
	return object{
		"Lean":                equals("preset", preset.Lean),
		"NoDashboard":         resolvesTo("dashboard", "false"),
		"NoAccessLog":         resolvesTo("accessLog", "false"),
		"NoRecovery":          resolvesTo("recoveryDays", "0"),
		"EssentialAlarms":     resolvesTo("alarms", preset.AlarmsEssential),
		"BulkMetrics":         resolvesTo("metrics", preset.MetricsBulk),
		"FunctionUrls":        resolvesTo("functionUrls", "true"),
		"HasRecoveryDays":     isSet("recoveryDays"),
		"HasFunctionMemory":   isSet("functionMemory"),
		"HasFanOutMemory":     isSet("fanOutMemory"),
		"HasMaxMemory":        isSet("maxMemory"),
		"LowestMaxMemory":     equals("maxMemory", strconv.Itoa(preset.LowestMaxMemoryMiB)),
		"HasPollPause":        isSet("pollPause"),
		"HasPollPauseAfter":   isSet("pollPauseAfter"),
		"ReservesConcurrency": and(isSet("apiConcurrency"), not(equals("apiConcurrency", "0"))),
		"ProvisionsTable":     and(isSet("tableCapacity"), not(equals("tableCapacity", "on-demand"))),
		"WarmsTable":          warmsTable(),
		"HasAlarmTopic":       isSet("alarmTopic"),
		"AllowsBrowsers":      isSet("corsOrigins"),
		"KeepsLogsForever":    equals("logRetentionDays", "0"),
		"HasKmsKey":           isSet("kmsKey"),
		"HasPreviousKmsKeys":  isSet("previousKmsKeys"),
		"HasBoundary":         isSet("permissionsBoundary"),
		"UsesTokens":          equals("auth", "jwt"),
		"ServesSqs":           isSet("sqsKeys"),
		"CreatesStorage":      equals("bucket", ""),
	}
}

func warmsTable() object { return and(isSet("warmWriteUnits"), not(equals("warmWriteUnits", "0"))) }

// resolvesTo returns the condition that a parameter has a value: because the value is given, or because the parameter is
// empty and the value is the default of the stack's preset. A default of the standard preset must also be the lean one's.
func resolvesTo(parameter, value string) object {
	switch value {
	case preset.Defaults(preset.Standard).Values()[parameter]:
		return or(equals(parameter, value), equals(parameter, ""))
	case preset.Defaults(preset.Lean).Values()[parameter]:
		return or(equals(parameter, value), and(equals(parameter, ""), holds("Lean")))
	}
	return equals(parameter, value)
}

func equals(parameter, value string) object {
	return object{"Fn::Equals": []any{ref(parameter), value}}
}

func isSet(parameter string) object { return not(equals(parameter, "")) }

func concat(parts ...any) object { return object{"Fn::Join": []any{"", parts}} }

func split(list any) object { return object{"Fn::Split": []any{",", list}} }

// replacements returns what each placeholder stands for.
func replacements() []replacement {
	capacity := func(index int) object {
		// The added slash keeps the index in range when the value is empty or on-demand.
		return object{"Fn::Select": []any{index, object{"Fn::Split": []any{"/", concat(ref("tableCapacity"), "/")}}}}
	}
	topic := []any{ref("alarmTopic")}
	list := []replacement{
		{topic, when("HasAlarmTopic", topic, noValue())},
		{[]any{audiencePlaceholder}, split(ref("jwtAudience"))},
		{[]any{originPlaceholder}, split(ref("corsOrigins"))},
		{[]any{previousKeyPlaceholder1, previousKeyPlaceholder2}, split(ref("previousKmsKeys"))},
		{[]any{keyPlaceholder, previousKeyPlaceholder1, previousKeyPlaceholder2}, split(concat(ref("kmsKey"), ",", ref("previousKmsKeys")))},
		{readsPlaceholder, capacity(0)},
		{writesPlaceholder, capacity(1)},
	}
	for _, p := range parameters() {
		switch {
		case p.value != nil:
			list = append(list, replacement{p.leaf, p.value})
		case p.leaf != nil:
			list = append(list, replacement{p.leaf, ref(p.name)})
		}
		if p.unit != "" {
			list = append(list, replacement{p.given, concat(ref(p.name), p.unit)})
		}
	}
	return list
}

// adoptStorage makes the stack's own bucket and table conditional, and refers to existing ones in their place. This is
// not a variant, because so many resources name them that it would have to be combined with all the others.
func adoptStorage(tpl object) {
	resources := section(tpl, "Resources")
	users := []any{tpl["Outputs"]}
	var list []replacement
	adopt := func(id, parameter string, arn ...any) {
		ownARN := object{"Fn::GetAtt": []any{id, "Arn"}}
		arn = append(append([]any{"arn:", ref("AWS::Partition")}, arn...), ref(parameter))
		list = append(list,
			replacement{ref(id), when("CreatesStorage", ref(id), ref(parameter))},
			replacement{ownARN, when("CreatesStorage", ownARN, concat(arn...))})
	}
	for id := range resources {
		switch r := section(resources, id); r["Type"] {
		case "AWS::DynamoDB::Table":
			r["Condition"] = "CreatesStorage"
			adopt(id, "table", ":dynamodb:", ref("AWS::Region"), ":", ref("AWS::AccountId"), ":table/")
		case "AWS::S3::Bucket":
			r["Condition"] = "CreatesStorage"
			adopt(id, "bucket", ":s3:::")
		case "AWS::S3::BucketPolicy":
			r["Condition"] = "CreatesStorage"
		case stacks.BucketCORSType:
			section(r, "Properties")["Existing"] = when("CreatesStorage", "false", "true")
			users = append(users, r)
		case "AWS::Lambda::Function":
			const created = "SPILLWAY_CREATED_STORES"
			if environment, ok := section(r, "Properties")["Environment"].(object); ok {
				if variables := section(environment, "Variables"); variables[created] != nil {
					variables[created] = when("CreatesStorage", variables[created], noValue())
				}
			}
			users = append(users, r)
		default:
			users = append(users, r)
		}
	}
	substitute(users, list)
}

// parametrize declares the parameters and replaces the placeholders with references to them.
func parametrize(tpl object) {
	declared := object{codeBucket: object{"Type": "String", "Description": "Bucket with the functions' archives, in the stack's region"}}
	var kept []string
	for _, p := range parameters() {
		d := object{"Type": "String", "Description": p.about, "Default": p.def}
		switch _, number := p.leaf.(float64); {
		case p.allowed != nil:
			d["AllowedValues"] = p.allowed
		case number && p.pattern == "":
			d["Type"], d["MinValue"] = "Number", 1
		default:
			d["AllowedPattern"] = cmp.Or(p.pattern, `[^"\\\s]*`) // the value is embedded in JSON
		}
		if p.constraint != "" {
			d["ConstraintDescription"] = p.constraint
		}
		declared[p.name] = d
		kept = append(kept, fmt.Sprintf("%q:\"${%s}%s\"", p.name, p.name, p.unit))
	}
	tpl["Parameters"] = declared
	tpl["Rules"] = object{
		"Tokens":  rule(equals("auth", "jwt"), "auth=jwt requires jwtIssuer and jwtAudience", isSet("jwtIssuer"), isSet("jwtAudience")),
		"Bucket":  rule(isSet("bucket"), "bucket and table must be set together", isSet("table")),
		"Table":   rule(isSet("table"), "bucket and table must be set together", isSet("bucket")),
		"Warming": rule(warmsTable(), warming.OnDemandRule, or(equals("tableCapacity", ""), equals("tableCapacity", "on-demand"))),
	}
	substitute(tpl["Resources"], replacements())
	adoptStorage(tpl)
	for id, r := range section(tpl, "Resources") {
		if r := r.(object); r["Type"] == "AWS::Lambda::Function" {
			properties := section(r, "Properties")
			find := func(key string) object { return object{"Fn::FindInMap": []any{"Archives", ref("arch"), key}} }
			properties["Code"] = object{"S3Bucket": ref(codeBucket), "S3Key": find(string(codeOf(id)))}
			properties["Architectures"] = []any{find("processor")}
			if size, fixed := properties["MemorySize"].(float64); fixed && size > preset.LowestMaxMemoryMiB {
				properties["MemorySize"] = when("LowestMaxMemory", preset.LowestMaxMemoryMiB, size)
			}
		}
	}
	section(tpl, "Outputs")[deployed.Output] = object{
		"Description": "The settings, which the next deployment keeps", "Value": object{"Fn::Sub": "{" + strings.Join(kept, ",") + "}"},
	}
}

// codeOf returns whose code the function with this logical ID runs.
func codeOf(id string) spillway.Function {
	byName := map[string]spillway.Function{"fanout": spillway.Consume, "keyguard": spillway.Provider}
	for _, f := range spillway.Functions() {
		byName[string(f)] = f
	}
	for name, f := range byName {
		if strings.HasPrefix(strings.ToLower(id), "spillway"+name) {
			return f
		}
	}
	panic("no archive for the function " + id)
}

func rule(condition object, about string, holds ...object) object {
	var all []any
	for _, h := range holds {
		all = append(all, object{"Assert": h, "AssertDescription": about})
	}
	return object{"RuleCondition": condition, "Assertions": all}
}
