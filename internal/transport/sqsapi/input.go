package sqsapi

import (
	"bytes"
	"strings"

	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// input holds the parameters of all actions. The query tag lists a parameter's additional names in the Query protocol.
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

	// The entry of an action on a single message.
	Body              []byte                           `json:"MessageBody"`
	Delay             *int                             `json:"DelaySeconds"`
	MessageAttributes map[string]awsapi.AttributeValue `json:"MessageAttributes" query:"MessageAttribute"`
	SystemAttributes  map[string]awsapi.AttributeValue `json:"MessageSystemAttributes" query:"MessageSystemAttribute"`
	DedupID           []byte                           `json:"MessageDeduplicationId"`
	Group             []byte                           `json:"MessageGroupId"`
	Handle            string                           `json:"ReceiptHandle"`
	Visibility        *int                             `json:"VisibilityTimeout"`
}

// entry is one message of a batch action, or the only message of another action. Its byte slices are nil if absent, and
// may alias the request body.
type entry struct {
	ID                string                           `json:"Id"`
	Body              []byte                           `json:"MessageBody"`
	Delay             *int                             `json:"DelaySeconds"`
	MessageAttributes map[string]awsapi.AttributeValue `json:"MessageAttributes" query:"MessageAttribute"`
	SystemAttributes  map[string]awsapi.AttributeValue `json:"MessageSystemAttributes" query:"MessageSystemAttribute"`
	DedupID           []byte                           `json:"MessageDeduplicationId"`
	Group             []byte                           `json:"MessageGroupId"`
	Handle            string                           `json:"ReceiptHandle"`
	Visibility        *int                             `json:"VisibilityTimeout"`

	// err is why the entry failed.
	err error
}

func (in *input) entry() []entry {
	return []entry{{"", in.Body, in.Delay, in.MessageAttributes, in.SystemAttributes, in.DedupID, in.Group, in.Handle, in.Visibility, nil}}
}

func (c *request) selectAction(name string) error {
	c.action = c.actions[name]
	if c.action != nil {
		return nil
	}
	if _, service := awsapi.SigningScope(c.x.Request); service != "" && service != "sqs" {
		return errAction.with("The action %s is not valid for this endpoint. %s.", name, rest.ServedAWSServices)
	}
	return errAction.with("The action %s is not valid for this endpoint.", name)
}

func (c *request) decodeJSON(target string) error {
	body := bytes.TrimPrefix(c.x.Body, []byte("\ufeff"))
	if err := c.selectAction(strings.TrimPrefix(target, targetPrefix)); err != nil || len(body) == 0 {
		return err
	}
	err := c.json.DecodeShared(body, &c.in)
	if err == nil {
		return nil
	}
	reason := wire.ErrorOf(err).Message
	if strings.HasPrefix(c.action.name, "Send") && (strings.Contains(reason, "surrogate") || strings.Contains(reason, "UTF-8")) {
		return errContents.with("An invalid binary character was found in the message body, " + allowedCharacters)
	}
	return errSerialization.with("%s", reason)
}

// checkRange returns an error if n is set and is not between lo and hi inclusive.
func checkRange(parameter string, n *int, lo, hi int, reason string) error {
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

// maxNameBytes bounds queue names, entry IDs and labels.
const maxNameBytes = 80

func isName(s string) bool { return len(s) <= maxNameBytes && awsapi.IsWord(s) }

func checkToken(parameter string, b []byte) error {
	if b != nil && !awsapi.IsToken(b) {
		return invalid(parameter, string(b), parameter+" can only include alphanumeric and punctuation characters. 1 to 128 in length")
	}
	return nil
}
