package sqsapi

import (
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
)

const (
	maxMessageAttributes = 10
	traceAttribute       = "AWSTraceHeader"
)

// messageAttributes validates a message's attributes, and returns them with the size that they add to the message.
func messageAttributes(given map[string]awsapi.AttributeValue) (list []sqsmsg.Attribute, size int, _ error) {
	own := 0 // counted separately, so that a handler can forward all attributes of its event
	for name := range given {
		if strings.HasPrefix(name, sqsmsg.OwnPrefix) {
			own++
		}
	}
	if max(own, len(given)-own) > maxMessageAttributes {
		return nil, 0, errParameter.with("Number of message attributes [%d] exceeds the allowed maximum [%d].", len(given), maxMessageAttributes)
	}
	list, size, invalid := awsapi.DecodeAttributes(given)
	switch {
	case invalid == nil:
		return list, size, nil
	case invalid.Problem == awsapi.ValueIsList:
		return nil, 0, errUnsupported.with("Message attribute list values in SendMessage operation are not supported.")
	}
	return nil, 0, errParameter.with("%s", []byte(invalid.Describe(attributeTexts))) // as bytes, so that it is not truncated again
}

var attributeTexts = map[awsapi.Problem]string{
	awsapi.NameEmpty:       "The request must contain non-empty message (user) attribute names.",
	awsapi.NameTooLong:     "Message (user) attribute name must be shorter than 256 bytes.",
	awsapi.NameReserved:    "You can't use message attribute names beginning with 'AWS.' or 'Amazon'. These strings are reserved for internal use.",
	awsapi.NameLeadingDot:  "Message (user) attribute name must not begin with character '.'.",
	awsapi.NameTrailingDot: "Message (user) attribute name must not end with character '.'.",
	awsapi.NameDoubleDot:   "Message (user) attribute name must not have successive '.' characters.",
	awsapi.NameCharacter: "Message (user) attribute name contains invalid non-alphanumeric character '{name-char}'. " +
		"You can use only alphanumeric characters, hyphens (-), underscores (_), or periods (.).",
	awsapi.TypeTooLong:       "Message (user) attribute type must be shorter than 256 bytes.",
	awsapi.TypeUnknown:       "The type of message (user) attribute '{name}' is invalid. You must use only the following supported type prefixes: Binary, Number, String.",
	awsapi.ValueNotBase64:    "The value of message (user) attribute '{name}' is not base64.",
	awsapi.ValueInWrongField: "Message (user) attribute '{name}' with type '{base}' must use field '{field}'.",
	awsapi.ValueEmpty:        "Message (user) attribute '{name}' must contain a non-empty value of type '{type}'.",
	awsapi.ValueInBothFields: "Message (user) attribute '{name}' must contain a single value.",
	awsapi.ValueCharacter: "Message (user) attribute '{name}' value contains invalid binary character '{value-char}'. " +
		"You must use only the following supported characters: " + characters,
	awsapi.NumberMalformed:  "Can't cast the value of message (user) attribute '{name}' to a number.",
	awsapi.NumberTooPrecise: "Message (user) attribute '{name}' number value [{value}] must contain fewer than 38 precision digits.",
	awsapi.NumberOutOfRange: "Message (user) attribute '{name}' number value [{value}] must be between 10^-128 and 10^126.",
}

// systemAttributes validates the system attributes of a send. Only the trace header is allowed.
func systemAttributes(given map[string]awsapi.AttributeValue) (list []sqsmsg.Attribute, _ error) {
	for name, v := range given {
		switch {
		case name != traceAttribute:
			return nil, errParameter.with("Message system attribute name '%s' is invalid.", name)
		case v.Type != sqsmsg.TypeString || len(v.Text) == 0 || len(v.Text) > sqsmsg.MaxTraceBytes || !sqsmsg.IsText(v.Text):
			return nil, errParameter.with("Message system attribute '%s' must be a String of 1 to %d bytes.", name, sqsmsg.MaxTraceBytes)
		}
		list = append(list, sqsmsg.Attribute{Name: name, Type: v.Type, Value: v.Text})
	}
	return list, nil
}

// selectAttributes keeps the attributes that a receive requests: by name, as "prefix.*", or as "All".
func selectAttributes(list []sqsmsg.Attribute, patterns []string) []sqsmsg.Attribute {
	return slices.DeleteFunc(list, func(a sqsmsg.Attribute) bool {
		return !slices.ContainsFunc(patterns, func(p string) bool {
			prefix, wild := strings.CutSuffix(p, ".*")
			return p == allAttributes || p == "*" || p == a.Name || wild && strings.HasPrefix(a.Name, prefix)
		})
	})
}
