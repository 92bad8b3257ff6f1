package sqsapi_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/spillway-mq/spillway/internal/transport/rest"
)

const (
	legacy       = "AWS.SimpleQueueService."
	noQueue      = legacy + "NonExistentQueue"
	unsupported  = legacy + "UnsupportedOperation"
	badParameter = "InvalidParameterValue"
	badValue     = "InvalidAttributeValue"
	badName      = "InvalidAttributeName"
	noParameter  = "MissingParameter"
)

// queryRequest is jsonRequest in the Query protocol.
func queryRequest(action string, in fields) *http.Request {
	form := url.Values{"Action": {action}, "Version": {"2012-11-05"}}
	var add func(path string, v any)
	add = func(path string, v any) {
		object, ok := v.(fields)
		if !ok {
			form.Set(path[1:], fmt.Sprint(v))
		}
		for name, v := range object {
			singular := cmp.Or(texts{"Entries": action + "RequestEntry", "Actions": "ActionName"}[name], strings.TrimSuffix(name, "s"))
			switch v := v.(type) {
			case []any:
				for i, item := range v {
					add(fmt.Sprint(path, ".", singular, ".", i+1), item)
				}
			case fields:
				for i, key := range slices.Sorted(maps.Keys(v)) {
					add(fmt.Sprint(path, ".", singular, ".", i+1, cmp.Or(texts{"Tag": ".Key"}[singular], ".Name")), key)
					add(fmt.Sprint(path, ".", singular, ".", i+1, ".Value"), v[key])
				}
			default:
				add(path+"."+name, v)
			}
		}
	}
	var plain any
	must(0, json.Unmarshal(must(json.Marshal(in)), &plain))
	add("", plain)
	return formRequest("/", form.Encode())
}

func filler(n int) string { return strings.Repeat("x", n) }

func numbered(n int, value any) fields {
	out := fields{}
	for i := range n {
		out[fmt.Sprint("k", i)] = value
	}
	return out
}

func entries(n int, each fields) fields {
	list := make([]fields, n)
	for i := range list {
		list[i] = fields{"Id": fmt.Sprint(i)}
		maps.Copy(list[i], each)
	}
	return fields{"Entries": list}
}

// boundary is a request that is accepted (good, unless nil) and one that is rejected, as a whole or in an entry.
type boundary struct {
	action    string
	good, bad fields
	code      string
}

func messageBoundaries() (all []boundary) {
	value := func(kind, v string) fields { return fields{"DataType": kind, "StringValue": v} }
	attribute := func(name, kind, v string) fields { return fields{"MessageAttributes": fields{name: value(kind, v)}} }
	number := func(v string) fields { return attribute("n", "Number", v) }
	binary := func(v string) fields {
		return fields{"MessageAttributes": fields{"b": fields{"DataType": "Binary", "BinaryValue": v}}}
	}
	system := func(name, kind string, n int) fields {
		return fields{"MessageSystemAttributes": fields{name: value(kind, filler(n))}}
	}
	fifo := func(name string, v any) fields {
		in := fields{"QueueUrl": "q.fifo", "MessageGroupId": "g", "MessageDeduplicationId": "d"}
		in[name] = v
		if v == nil {
			delete(in, name)
		}
		return in
	}
	for _, pair := range [][2]fields{
		{{"MessageBody": filler(1 << 20)}, {"MessageBody": filler(1<<20 + 1)}},
		{{"QueueUrl": "small", "MessageBody": filler(1024)}, {"QueueUrl": "small", "MessageBody": filler(1023) + "ä"}},
		{attribute("a", "String", filler(1<<20-8)), attribute("a", "String", filler(1<<20-7))},
		{{"DelaySeconds": 900}, {"DelaySeconds": 901}},
		{{"DelaySeconds": 0}, {"DelaySeconds": -1}},
		{{"MessageAttributes": numbered(10, value("String", "v"))}, {"MessageAttributes": numbered(11, value("String", "v"))}},
		{attribute(filler(256), "String", "v"), attribute(filler(257), "String", "v")},
		{attribute("a", "String."+filler(249), "v"), attribute("a", "String."+filler(250), "v")},
		{attribute("awsome.a-b_c", "String", "v"), attribute("aWs.a", "String", "v")},
		{attribute("a", "String", " "), attribute("a", "String", "")},
		{nil, attribute("a", "String", "\x01")},
		{nil, attribute("a", "Text", "v")},
		{nil, attribute("a", "String.", "v")},
		{attribute("größe", "String", "v"), attribute("§", "String", "v")},
		{number(strings.Repeat("9", 38) + "00"), number(strings.Repeat("9", 39))},
		{number("10e125"), number("1.1e126")},
		{number("0.1e-127"), number("9e-129")},
		{number("-.5"), number("NaN")},
		{binary("AA=="), binary("?")},
		{system("AWSTraceHeader", "String", 2048), system("AWSTraceHeader", "String", 2049)},
		{nil, system("AWSTraceHeader", "Number", 1)},
		{nil, system("SenderId", "String", 1)},
		{{"MessageGroupId": filler(128)}, {"MessageGroupId": filler(129)}},
		{fifo("MessageGroupId", "!~"), fifo("MessageGroupId", "a b")},
		{nil, fifo("MessageGroupId", "")},
		{fifo("MessageDeduplicationId", filler(128)), fifo("MessageDeduplicationId", filler(129))},
		{nil, fifo("MessageDeduplicationId", nil)},
		{nil, {"MessageDeduplicationId": "d"}},
		{fifo("DelaySeconds", 0), fifo("DelaySeconds", 1)},
	} {
		all = append(all, boundary{"SendMessage", pair[0], pair[1], badParameter})
	}
	for _, name := range []string{"Amazon.a", ".a", "a.", "a..b", "a:b", ""} {
		all = append(all, boundary{"SendMessage", nil, attribute(name, "String", "v"), badParameter})
	}
	for good, bad := range (texts{"\t": "\b", " ": "\x1f", "\ufffd": "\ufffe", "\U00010000": "\uffff"}) {
		all = append(all, boundary{"SendMessage", fields{"MessageBody": filler(7) + good}, fields{"MessageBody": filler(7) + bad}, "InvalidMessageContents"})
	}
	for name, bounds := range map[string][2]int{"MaxNumberOfMessages": {1, 10}, "WaitTimeSeconds": {0, 20}, "VisibilityTimeout": {0, 43_200}} {
		all = append(all, boundary{"ReceiveMessage", fields{name: bounds[0]}, fields{name: bounds[0] - 1}, badParameter}, boundary{"ReceiveMessage", fields{name: bounds[1]}, fields{name: bounds[1] + 1}, badParameter})
	}
	for _, action := range []string{"SendMessageBatch", "DeleteMessageBatch", "ChangeMessageVisibilityBatch"} {
		all = append(all,
			boundary{action, nil, entries(0, nil), legacy + "EmptyBatchRequest"},
			boundary{action, nil, entries(11, nil), legacy + "TooManyEntriesInBatchRequest"},
			boundary{action, nil, entries(2, fields{"Id": "a"}), legacy + "BatchEntryIdsNotDistinct"},
			boundary{action, nil, entries(1, fields{"Id": "a.b"}), legacy + "InvalidBatchEntryId"})
	}
	return append(all, []boundary{
		{"SendMessage", fields{}, fields{"MessageBody": ""}, noParameter},
		{"SendMessage", nil, fifo("MessageGroupId", nil), noParameter},
		{"SendMessageBatch", entries(10, fields{"MessageBody": "a"}), entries(1, nil), "EmptyValue"},
		{"SendMessageBatch", entries(1, fields{"MessageBody": "a", "Id": filler(80)}), entries(1, fields{"Id": filler(81)}), legacy + "InvalidBatchEntryId"},
		{"SendMessageBatch", entries(2, fields{"MessageBody": filler(1 << 19)}), entries(2, fields{"MessageBody": filler(1<<19 + 1)}), legacy + "BatchRequestTooLong"},
		{"SendMessageBatch", nil, fifo("Entries", []fields{{"Id": "a", "MessageBody": "a"}}), badParameter},
		{"ReceiveMessage", fifo("ReceiveRequestAttemptId", filler(128)), fifo("ReceiveRequestAttemptId", filler(129)), badParameter},
		{"DeleteMessage", nil, fields{}, noParameter},
		{"DeleteMessage", nil, fields{"ReceiptHandle": "\x00<"}, "ReceiptHandleIsInvalid"},
		{"DeleteMessageBatch", nil, entries(10, fields{"ReceiptHandle": "a"}), "ReceiptHandleIsInvalid"},
		{"ChangeMessageVisibility", nil, fields{"ReceiptHandle": "a"}, noParameter},
		{"ChangeMessageVisibility", nil, fields{"ReceiptHandle": "a", "VisibilityTimeout": -1}, badParameter},
	}...)
}

func queueBoundaries() (all []boundary) {
	const set = "SetQueueAttributes"
	to := func(name string, v any) fields { return fields{"Attributes": texts{name: fmt.Sprint(v)}} }
	for name, bounds := range map[string][2]int{
		"DelaySeconds": {0, 900}, "MaximumMessageSize": {1024, 1 << 20}, "MessageRetentionPeriod": {60, 1_209_600},
		"ReceiveMessageWaitTimeSeconds": {0, 20}, "VisibilityTimeout": {0, 43_200}, "KmsDataKeyReusePeriodSeconds": {60, 86_400},
	} {
		all = append(all, boundary{set, to(name, bounds[0]), to(name, bounds[0]-1), badValue}, boundary{set, to(name, bounds[1]), to(name, bounds[1]+1), badValue},
			boundary{"CreateQueue", nil, to(name, "1.5"), badValue})
	}
	fifo := func(name string) fields { return fields{"QueueName": name, "Attributes": texts{"FifoQueue": "true"}} }
	dead := func(name string, n int) fields { return to("RedrivePolicy", redriveTo(name, n)) }
	sources := func(n int) fields {
		return to("RedriveAllowPolicy", `{"redrivePermission":"byQueue","sourceQueueArns":`+string(must(json.Marshal(slices.Repeat([]string{arns + "a"}, n))))+"}")
	}
	grant := func(label string, accounts, actions int) fields {
		return fields{"Label": label, "AWSAccountIds": slices.Repeat([]string{"123456789012"}, accounts), "Actions": slices.Repeat([]string{"*"}, actions)}
	}
	statements := func(n int) fields { return to("Policy", `{"Statement":[{}`+strings.Repeat(",{}", n-1)+"]}") }
	twice := func(name string, v any) fields { // the limits apply to each statement
		return to("Policy", string(must(json.Marshal(fields{"Statement": []fields{{name: v}, {name: v}}}))))
	}
	names := func(n int) []string { return slices.Sorted(maps.Keys(numbered(n, nil))) }
	tag := func(key, value string) fields { return fields{"Tags": texts{key: value}} }
	return append(all, []boundary{
		{"CreateQueue", fields{"QueueName": filler(80)}, fields{"QueueName": filler(81)}, badParameter},
		{"CreateQueue", fifo(filler(75) + ".fifo"), fifo(filler(76) + ".fifo"), badParameter},
		{"CreateQueue", nil, fifo("plain"), badParameter},
		{"CreateQueue", nil, fields{"QueueName": "a.fifo"}, badParameter},
		{"CreateQueue", nil, fields{"QueueName": "a\x00 b"}, badParameter},
		{"CreateQueue", nil, fields{"QueueName": ""}, badParameter},
		{"CreateQueue", to("FifoQueue", false), to("ContentBasedDeduplication", true), badName},
		{set, nil, fields{}, noParameter},
		{set, nil, to("QueueArn", "a"), badName},
		{set, nil, to("FifoQueue", true), badName},
		{set, nil, fields{"Attributes": texts{"KmsMasterKeyId": "k", "SqsManagedSseEnabled": "true"}}, badName},
		{set, nil, fields{"QueueUrl": "q.fifo", "Attributes": texts{"FifoQueue": "false"}}, badValue},
		{set, nil, fields{"QueueUrl": "q.fifo", "Attributes": texts{"FifoThroughputLimit": "perMessageGroupId"}}, badValue},
		{set, dead("small", 1), dead("small", 0), badParameter},
		{set, dead("small", 1000), dead("small", 1001), badParameter},
		{set, dead("for-q", 1), dead("for-none", 1), badParameter},
		{"CreateQueue", nil, fields{"QueueName": "not-q", "Attributes": dead("for-q", 1)["Attributes"]}, badParameter},
		{set, nil, dead("absent", 1), badParameter},
		{set, nil, dead("q.fifo", 1), badParameter},
		{set, nil, dead("q", 1), badParameter},
		{set, nil, to("RedrivePolicy", "{"), badParameter},
		{set, sources(10), sources(11), badParameter},
		{set, sources(1), sources(0), badParameter},
		{"AddPermission", grant(filler(80), 1, 1), grant(filler(81), 1, 1), badParameter},
		{"AddPermission", grant("a", 1, 7), grant("b", 1, 8), "OverLimit"},
		{"AddPermission", nil, grant("e", 1, 0), noParameter},
		{"AddPermission", nil, fields{"Label": "f", "AWSAccountIds": []string{"123456789012"}, "Actions": []string{"DeleteQueue"}}, badParameter},
		{"RemovePermission", fields{"Label": "a"}, fields{"Label": "a"}, badParameter},
		{set, statements(20), statements(21), "OverLimit"},
		{"AddPermission", nil, grant("c", 1, 1), "OverLimit"},
		{"CreateQueue", nil, statements(21), badParameter},
		{set, twice("Action", names(7)), twice("Action", names(8)), "OverLimit"},
		{set, twice("Condition", fields{"Bool": numbered(10, true)}), twice("Condition", fields{"Bool": numbered(10, true), "Null": numbered(1, true)}), "OverLimit"},
		{set, twice("Principal", fields{"AWS": append(names(50), "k0")}), twice("Principal", fields{"AWS": names(51)}), badValue},
		{set, nil, to("RedriveAllowPolicy", `{"redrivePermission":"some"}`), badValue},
		{set, nil, to("RedrivePolicy", `{"deadLetterTargetArn":"`+arns+`small"}`), badParameter},
		{"UntagQueue", fields{"TagKeys": []string{filler(128)}}, fields{"TagKeys": []string{filler(129)}}, badParameter},
		{set, to("Policy", `{"Id":"`+filler(8183)+`"}`), to("Policy", `{"Id":"`+filler(8184)+`"}`), "OverLimit"},
		{set, to("Policy", ""), to("Policy", "[]"), badValue},
		{"TagQueue", tag(filler(128), ""), tag(filler(129), ""), badParameter},
		{"TagQueue", tag("a", strings.Repeat("ä", 256)), tag("a", filler(257)), badParameter},
		{"TagQueue", nil, tag("aws:a", ""), badParameter},
		{"TagQueue", nil, tag("a", "<"), badParameter},
		{"TagQueue", fields{"Tags": numbered(48, "")}, tag("b", ""), badParameter},
		{"UntagQueue", fields{"TagKeys": []string{"a"}}, fields{}, noParameter},
		{"GetQueueAttributes", fields{"AttributeNames": []string{"Policy"}}, fields{"AttributeNames": []string{"All", "Size"}}, badName},
		{"GetQueueUrl", fields{}, fields{"QueueName": "Q"}, noQueue},
		{"ListQueues", fields{"MaxResults": 1}, fields{"MaxResults": 0}, badParameter},
		{"ListDeadLetterSourceQueues", fields{"MaxResults": 1000}, fields{"MaxResults": 1001}, badParameter},
		{"ListQueues", nil, fields{"NextToken": "?"}, badParameter},
		{"ListQueueTags", fields{}, fields{"QueueUrl": queues + "a b"}, noQueue},
		{"PurgeQueue", fields{}, fields{"QueueUrl": endpoint}, noQueue},
		{"PurgeQueue", nil, fields{"QueueUrl": " "}, "InvalidAddress"},
		{"DeleteQueue", fields{}, fields{"QueueUrl": ""}, noParameter},
		{"Publish", nil, fields{}, "InvalidAction"},
	}...)
}

func TestLimitsInBothProtocols(t *testing.T) {
	inBody := regexp.MustCompile(`Code(?:>|":")([\w.]+)|$`)
	for _, encode := range []func(string, fields) *http.Request{jsonRequest, queryRequest} {
		simulate(t, func(f *fixture) {
			f.create("q")
			f.create("q.fifo", "ContentBasedDeduplication", "false")
			f.create("small", "MaximumMessageSize", "1024")
			f.create("for-q", "RedriveAllowPolicy", `{"redrivePermission":"byQueue","sourceQueueArns":["`+arns+`q"]}`)
			f.create("for-none", "RedriveAllowPolicy", `{"redrivePermission":"denyAll"}`)
			check := func(action string, given fields, want string) {
				in := fields{"QueueUrl": queues + "q", "QueueName": "q", "MessageBody": "a"}
				maps.Copy(in, given)
				w := f.serve(encode(action, in))
				body := string(w.Body.Next(1000))
				got := strings.TrimSuffix(w.Header().Get("X-Amzn-Query-Error"), ";Sender") + inBody.FindStringSubmatch(body)[1]
				if got != want || want == "" && w.Code != 200 || strings.Contains(body, "\x00") {
					f.Errorf("%s %.200s: got %s, want code %q", action, fmt.Sprint(given), body, want)
				}
			}
			for _, e := range append(messageBoundaries(), queueBoundaries()...) {
				if e.good != nil {
					check(e.action, e.good, "")
				}
				check(e.action, e.bad, e.code)
			}
		})
	}
}

func TestErrorTextsNameTheCause(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q")
		response := func(body, name, kind string) string {
			attributes := fields{name: fields{"DataType": kind, "StringValue": "v"}}
			return f.serve(queryRequest("SendMessage", fields{"QueueUrl": q, "MessageBody": body, "MessageAttributes": attributes})).Body.String()
		}
		f.wantContains(response("ä\uffff", "a", "String"), "character '#xFFFF' was found in the message body")
		f.wantContains(f.serve(formRequest("/", "Action=SendMessage&QueueUrl=q&MessageBody=a%E4")).Body.String(), "'#xE4'")
		f.wantContains(response("a", "a b", "String"), "non-alphanumeric character '#x20'")
		f.wantContains(response("a", "a", "Binary.png"), "'a' with type 'Binary' must use field 'Binary'.")
		f.wantRejected("SendMessage", fields{"QueueUrl": q, "MessageBody": "a", "MessageAttributes": fields{"n": fields{"DataType": "String", "StringValue": "\x00"}}},
			invalidParameter("Message (user) attribute 'n' value contains invalid binary character '#x0'. "+
				"You must use only the following supported characters: #x9 | #xA | #xD | [#x20-#xD7FF] | [#xE000-#xFFFD] | [#x10000-#x10FFFF]."))
		f.wantRejected("ListQueues", fields{"MaxResults": 1001}, invalidParameter("Value for parameter MaxResults is invalid. Reason: MaxResults must be an integer between 1 and 1000."))
	})
}

// A receive that is larger than its share of the memory budget would lock out other consumers while it is being read.
func TestReceiveShrinksToItsShareOfMemory(t *testing.T) {
	simulate(t, func(f *fixture) {
		p := f.process(f.records, rest.Deps{BodyBytes: 2 << 20})
		url := must(p.CreateQueue(f.Context(), &sqs.CreateQueueInput{QueueName: new("q")})).QueueUrl
		for range 10 {
			must(p.SendMessage(f.Context(), &sqs.SendMessageInput{QueueUrl: url, MessageBody: new(strings.Repeat("x", 30_000))}))
		}
		// A third of the 1 MiB for responses holds four messages and their encoded form.
		if got := must(p.ReceiveMessage(f.Context(), &sqs.ReceiveMessageInput{QueueUrl: url, MaxNumberOfMessages: 10})); len(got.Messages) != 4 {
			f.Errorf("got %d messages, want 4", len(got.Messages))
		}
	})
}
