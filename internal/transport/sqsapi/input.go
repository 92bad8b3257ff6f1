package sqsapi

import (
	"bytes"
	"strings"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// input has the parameters of all actions. The tag query has a parameter's further names in the Query protocol.
type input struct {
	QueueURL        string            `json:"QueueUrl"`
	QueueName       string            `json:"QueueName"`
	QueueOwner      string            `json:"QueueOwnerAWSAccountId"`
	QueueNamePrefix string            `json:"QueueNamePrefix"`
	NextToken       string            `json:"NextToken"`
	MaxResults      *int              `json:"MaxResults"`
	Attributes      map[string]string `json:"Attributes" query:"Attribute"`
	AttributeNames  []string          `json:"AttributeNames" query:"AttributeName"`
	FirstTags       map[string]string `json:"tags" query:"Tag Tags"`
	Tags            map[string]string `json:"Tags" query:"Tag"`
	TagKeys         []string          `json:"TagKeys" query:"TagKey"`
	Label           string            `json:"Label"`
	Accounts        []string          `json:"AWSAccountIds" query:"AWSAccountId"`
	Actions         []string          `json:"Actions" query:"ActionName"`

	MaxMessages           *int     `json:"MaxNumberOfMessages"`
	Wait                  *int     `json:"WaitTimeSeconds"`
	AttemptID             *string  `json:"ReceiveRequestAttemptId"`
	MessageAttributeNames []string `json:"MessageAttributeNames" query:"MessageAttributeName"`
	SystemAttributeNames  []string `json:"MessageSystemAttributeNames" query:"MessageSystemAttributeName"`

	SourceARN      string `json:"SourceArn"`
	DestinationARN string `json:"DestinationArn"`
	MoveRate       *int   `json:"MaxNumberOfMessagesPerSecond"`
	TaskHandle     string `json:"TaskHandle"`

	Entries []entry `json:"Entries" query:"SendMessageBatchRequestEntry DeleteMessageBatchRequestEntry ChangeMessageVisibilityBatchRequestEntry"`

	// The entry of an action that has one.
	Body              []byte                    `json:"MessageBody"`
	Delay             *int                      `json:"DelaySeconds"`
	MessageAttributes map[string]attributeValue `json:"MessageAttributes" query:"MessageAttribute"`
	SystemAttributes  map[string]attributeValue `json:"MessageSystemAttributes" query:"MessageSystemAttribute"`
	DedupID           []byte                    `json:"MessageDeduplicationId"`
	Group             []byte                    `json:"MessageGroupId"`
	Handle            string                    `json:"ReceiptHandle"`
	Visibility        *int                      `json:"VisibilityTimeout"`
}

// entry is one message of an action. Its byte slices are nil if absent, and may be parts of the request.
type entry struct {
	ID                string                    `json:"Id"`
	Body              []byte                    `json:"MessageBody"`
	Delay             *int                      `json:"DelaySeconds"`
	MessageAttributes map[string]attributeValue `json:"MessageAttributes" query:"MessageAttribute"`
	SystemAttributes  map[string]attributeValue `json:"MessageSystemAttributes" query:"MessageSystemAttribute"`
	DedupID           []byte                    `json:"MessageDeduplicationId"`
	Group             []byte                    `json:"MessageGroupId"`
	Handle            string                    `json:"ReceiptHandle"`
	Visibility        *int                      `json:"VisibilityTimeout"`

	// err is why the entry failed.
	err error
}

func (in *input) entry() []entry {
	return []entry{{"", in.Body, in.Delay, in.MessageAttributes, in.SystemAttributes, in.DedupID, in.Group, in.Handle, in.Visibility, nil}}
}

type attributeValue struct {
	Type     string   `json:"DataType"`
	Text     []byte   `json:"StringValue"`
	Base64   []byte   `json:"BinaryValue"`
	Texts    []string `json:"StringListValues" query:"StringListValue"`
	Binaries []string `json:"BinaryListValues" query:"BinaryListValue"`
}

// maxParameters bounds those of a Query request, and the items of a list or map. A full batch has under 400.
const maxParameters = 2000

func (c *call) choose(name string) error {
	if c.action = c.actions[name]; c.action == nil {
		return errAction.with("The action %s is not valid for this endpoint.", name)
	}
	return nil
}

func (c *call) decodeJSON(target string) error {
	body := bytes.TrimPrefix(c.x.Body, []byte("\ufeff"))
	if err := c.choose(strings.TrimPrefix(target, targetPrefix)); err != nil || len(body) == 0 {
		return err
	}
	err := c.json.DecodeShared(body, &c.in)
	if err == nil {
		return nil
	}
	why := wire.ErrorOf(err).Message
	if strings.HasPrefix(c.action.name, "Send") && (strings.Contains(why, "surrogate") || strings.Contains(why, "UTF-8")) {
		return errContents.with("An invalid binary character was found in the message body, " + allowedCharacters)
	}
	return errSerialization.with("%s", why)
}

// within returns an error if a number is given, and is not from lo to hi.
func within(parameter string, n *int, lo, hi int, reason string) error {
	if n != nil && (*n < lo || *n > hi) {
		return invalid(parameter, *n, reason)
	}
	return nil
}

func valueOr(n *int, otherwise int) int {
	if n == nil {
		return otherwise
	}
	return *n
}

// maxNameBytes bounds names of queues, ids of entries and labels.
const maxNameBytes = 80

func isName(s string) bool { return len(s) <= maxNameBytes && isWord(s) }

// isWord reports whether s is one or more letters, digits, hyphens and underscores.
func isWord(s string) bool {
	return s != "" && !strings.ContainsFunc(s, func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && r != '-' && r != '_'
	})
}

// isToken reports whether b may be the id of a group, a deduplication or a receive attempt.
func isToken(b []byte) bool {
	return len(b) > 0 && len(b) <= 128 && !bytes.ContainsFunc(b, func(r rune) bool { return r <= ' ' || r > '~' })
}

func checkToken(parameter string, b []byte) error {
	if b != nil && !isToken(b) {
		return invalid(parameter, string(b), parameter+" can only include alphanumeric and punctuation characters. 1 to 128 in length")
	}
	return nil
}
