package snsapi

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
)

func checkBatch(entries []entry) error {
	switch {
	case len(entries) == 0:
		return errEmptyBatch.with("The batch request doesn't contain any entries.")
	case len(entries) > maxEntries:
		return errTooManyEntries.with("The batch request contains more entries than permissible.")
	}
	for i := range entries {
		switch id := entries[i].ID; {
		case len(id) > maxEntryIDBytes:
			return errEntryID.with("The Id of a batch entry in the batch request is too long: %s", id)
		case !awsapi.IsWord(id):
			return errEntryID.with("The Id of a batch entry in the batch request contains an impermissible character: %s", id)
		case slices.ContainsFunc(entries[:i], func(e entry) bool { return e.ID == id }):
			return errIDsNotDistinct.with("Two or more batch entries in the request have the same Id.")
		}
	}
	return nil
}

func checkContent(e *entry) error {
	switch {
	case e.Subject != nil && !isLine(string(e.Subject)):
		return invalid("Subject")
	case len(e.Body) == 0:
		return invalid("Empty message")
	case !utf8.Valid(e.Body):
		return invalid("Message Reason: The message must be UTF-8")
	case e.Structure != "json": // clients also send "string" and "raw" for a plain message
		return nil
	}
	var texts map[string]json.RawMessage
	if json.Unmarshal(e.Body, &texts) != nil {
		return invalid("Message Structure - JSON message body failed to parse")
	}
	if !bytes.HasPrefix(texts["default"], []byte(`"`)) {
		return invalid("Message Structure - No default entry in JSON message body")
	}
	return nil
}

// isLine reports whether s is a valid subject or display name.
func isLine(s string) bool {
	return s != "" && utf8.RuneCountInString(s) <= maxSubjectChars && sqsmsg.IsText([]byte(s)) && !strings.ContainsFunc(s, unicode.IsControl)
}

func checkFIFO(m *catalog.Map, e *entry) error {
	const badCharacters = "%[1]s Reason: %[1]s can only include alphanumeric and punctuation characters. 1 to 128 in length."
	switch fifo := isFIFO(m); {
	case !fifo && e.DedupID != nil:
		return invalid("MessageDeduplicationId Reason: The request includes MessageDeduplicationId parameter that is not valid for this topic type")
	case fifo && len(e.Group) == 0:
		return invalid("The MessageGroupId parameter is required for FIFO topics")
	case fifo && e.DedupID == nil && attributeOf(m, attrContentDedup) != "true":
		return invalid("The topic should either have ContentBasedDeduplication enabled or MessageDeduplicationId provided explicitly")
	case fifo && m.Topic.Config.DedupWindow == 0:
		return invalid("TopicArn Reason: The topic has no dedup_window, which a FIFO topic needs")
	case e.Group != nil && !awsapi.IsToken(e.Group):
		return invalid(badCharacters, "MessageGroupId")
	case e.DedupID != nil && !awsapi.IsToken(e.DedupID):
		return invalid(badCharacters, "MessageDeduplicationId")
	}
	return nil
}

// messageAttributes validates a message's attributes, and returns them with the size that they add to the message.
func messageAttributes(given map[string]awsapi.AttributeValue, position int) ([]sqsmsg.Attribute, int, error) {
	if len(given) > maxAttributes {
		return nil, 0, errParameterValue.with("Number of message attributes [%d] exceeds the allowed maximum [%d].", len(given), maxAttributes)
	}
	list, size, bad := awsapi.DecodeAttributes(given, "AWS.SNS.", "AWS.MM.") // the settings of SMS and mobile push
	switch {
	case bad == nil:
		return list, size, nil
	case bad.Type != "":
		return nil, 0, errParameterValue.with("%s", bad.Describe(attributeTexts))
	case position > 0:
		return nil, 0, missing(fmt.Sprintf("publishBatchRequestEntries.%d.member.messageAttributes.%s.member.dataType", position, bad.Name))
	}
	return nil, 0, missing("messageAttributes." + bad.Name + ".member.dataType")
}

var attributeTexts = map[awsapi.Problem]string{
	awsapi.NameEmpty:       "The request must contain non-empty message attribute name.",
	awsapi.NameTooLong:     "Length of message attribute name must be less than 256 bytes.",
	awsapi.NameReserved:    "Message attribute names starting with 'AWS.' or 'Amazon.' are reserved for use by Amazon.",
	awsapi.NameLeadingDot:  "Invalid message attribute name starting with character '.' was found.",
	awsapi.NameTrailingDot: "Invalid message attribute name ending with character '.' was found.",
	awsapi.NameDoubleDot:   "Message attribute name can not have successive '.' character.",
	awsapi.NameCharacter: "Invalid non-alphanumeric character '{name-char}' was found in the message attribute name. " +
		"Can only include alphanumeric characters, hyphens, underscores, or dots.",
	awsapi.TypeTooLong:       "Length of message attribute type must be less than 256 bytes.",
	awsapi.TypeUnknown:       "The message attribute '{name}' has an invalid message attribute type, the set of supported type prefixes is Binary, Number, and String.",
	awsapi.ValueIsList:       "The message attribute '{name}' has list values, which are not supported.",
	awsapi.ValueNotBase64:    "The value of message attribute '{name}' is not base64.",
	awsapi.ValueInWrongField: "The message attribute '{name}' with type '{type}' must use field '{field}'.",
	awsapi.ValueEmpty:        "The message attribute '{name}' must contain non-empty message attribute value for message attribute type '{type}'.",
	awsapi.ValueInBothFields: "The message attribute '{name}' has multiple values.",
	awsapi.ValueCharacter:    "Invalid binary character '{value-char}' was found in the message attribute '{name}' value.",
	awsapi.NumberMalformed:   "Could not cast message attribute '{name}' value to number.",
	awsapi.NumberTooPrecise:  "The number in message attribute '{name}' must have at most 38 digits of precision.",
	awsapi.NumberOutOfRange:  "The number in message attribute '{name}' must be between 10^-128 and 10^126.",
}
