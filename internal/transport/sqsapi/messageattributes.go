package sqsapi

import (
	"encoding/base64"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
)

const (
	maxMessageAttributes = 10
	// maxAttributeNameBytes also bounds attribute types.
	maxAttributeNameBytes = 256
	traceAttribute        = "AWSTraceHeader"
)

// messageAttributes validates a message's attributes, and returns them with the size that they add to the message.
func messageAttributes(given map[string]attributeValue) (list []sqsmsg.Attribute, size int, _ error) {
	own := 0 // counted separately, so that a handler can forward all attributes of its event
	for name := range given {
		if strings.HasPrefix(name, sqsmsg.OwnPrefix) {
			own++
		}
	}
	if max(own, len(given)-own) > maxMessageAttributes {
		return nil, 0, errParameter.with("Number of message attributes [%d] exceeds the allowed maximum [%d].", len(given), maxMessageAttributes)
	}
	for name, v := range given {
		if err := checkAttributeName(name); err != nil {
			return nil, 0, err
		}
		value, err := v.check(name)
		if err != nil {
			return nil, 0, err
		}
		list, size = append(list, sqsmsg.Attribute{Name: name, Type: v.Type, Value: value}), size+len(name)+len(v.Type)+len(value)
	}
	sqsmsg.Sort(list)
	return list, size, nil
}

func checkAttributeName(name string) error {
	const subject = "Message (user) attribute name "
	switch first, _, dotted := strings.Cut(name, "."); {
	case name == "":
		return errParameter.with("The request must contain non-empty message (user) attribute names.")
	case len(name) > maxAttributeNameBytes:
		return errParameter.with(subject+"must be shorter than %d bytes.", maxAttributeNameBytes)
	case dotted && (strings.EqualFold(first, "AWS") || strings.EqualFold(first, "Amazon")):
		return errParameter.with("You can't use message attribute names beginning with 'AWS.' or 'Amazon'. These strings are reserved for internal use.")
	case first == "":
		return errParameter.with(subject + "must not begin with character '.'.")
	case strings.HasSuffix(name, "."):
		return errParameter.with(subject + "must not end with character '.'.")
	case strings.Contains(name, ".."):
		return errParameter.with(subject + "must not have successive '.' characters.")
	}
	for _, r := range name { // SQS accepts non-ASCII letters, although its guide does not say so
		if !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("-_.", r) {
			return errParameter.with(subject+"contains invalid non-alphanumeric character '#x%X'. "+
				"You can use only alphanumeric characters, hyphens (-), underscores (_), or periods (.).", r)
		}
	}
	return nil
}

func (v *attributeValue) check(name string) (value []byte, err error) {
	base, label, dotted := strings.Cut(v.Type, ".")
	if value = v.Text; base == "Binary" {
		value, err = base64.StdEncoding.AppendDecode(nil, v.Base64)
	}
	switch {
	case len(v.Type) > maxAttributeNameBytes:
		return nil, errParameter.with("Message (user) attribute type must be shorter than %d bytes.", maxAttributeNameBytes)
	case base != "String" && base != "Number" && base != "Binary", dotted && label == "", !sqsmsg.IsText([]byte(v.Type)):
		return nil, errParameter.with("The type of message (user) attribute '%s' is invalid. You must use only the following supported type prefixes: Binary, Number, String.", name)
	case len(v.Texts)+len(v.Binaries) > 0:
		return nil, errUnsupported.with("Message attribute list values in SendMessage operation are not supported.")
	case err != nil:
		return nil, errParameter.with("The value of message (user) attribute '%s' is not base64.", name)
	case len(value) == 0 && len(v.Text)+len(v.Base64) > 0:
		field := strings.Replace(base, "Number", "String", 1)
		return nil, errParameter.with("Message (user) attribute '%s' with type '%s' must use field '%s'.", name, base, field)
	case len(value) == 0:
		return nil, errParameter.with("Message (user) attribute '%s' must contain a non-empty value of type '%s'.", name, v.Type)
	case len(v.Text) > 0 && len(v.Base64) > 0:
		return nil, errParameter.with("Message (user) attribute '%s' must contain a single value.", name)
	case !sqsmsg.IsText(v.Text):
		return nil, errParameter.with("Message (user) attribute '%s' value contains invalid binary character '#x%X'. "+
			"You must use only the following supported characters: "+characters, name, firstForbidden(v.Text))
	case base == "Number":
		return value, checkNumber(name, string(value))
	}
	return value, nil
}

// decimal captures sign, integer part, fraction and exponent.
var decimal = regexp.MustCompile(`^([+-]?)(\d*)(?:\.(\d*))?([eE][+-]?\d{1,9})?$`)

// significant returns the digits of a decimal without leading and trailing zeros, and the power of ten of the first
// digit.
func significant(parts []string) (digits string, exponent int) {
	exponent, _ = strconv.Atoi(strings.TrimLeft(parts[4], "eE"))
	digits = strings.TrimLeft(parts[2]+parts[3], "0")
	return strings.TrimRight(digits, "0"), exponent + len(digits) - len(parts[3]) - 1
}

func checkNumber(name, text string) error {
	parts := decimal.FindStringSubmatch(text)
	if len(parts) == 0 || parts[2]+parts[3] == "" {
		return errParameter.with("Can't cast the value of message (user) attribute '%s' to a number.", name)
	}
	switch digits, exponent := significant(parts); {
	case len(digits) > 38:
		return errParameter.with("Message (user) attribute '%s' number value [%s] must contain fewer than 38 precision digits.", name, text)
	case digits != "" && (exponent < -128 || exponent > 126 || exponent == 126 && digits != "1"):
		return errParameter.with("Message (user) attribute '%s' number value [%s] must be between 10^-128 and 10^126.", name, text)
	}
	return nil
}

// trimNumbers rewrites the values of type Number without an exponent or needless zeros, as SQS does.
func trimNumbers(list []sqsmsg.Attribute) {
	for i, a := range list {
		if !strings.HasPrefix(a.Type, "Number") {
			continue
		}
		parts := decimal.FindStringSubmatch(string(a.Value))
		text := "0"
		if digits, exponent := significant(parts); digits != "" {
			whole := max(exponent, 0) + 1
			digits = strings.Repeat("0", max(-exponent, 0)) + digits + strings.Repeat("0", max(whole-len(digits), 0))
			text = strings.TrimPrefix(parts[1], "+") + strings.TrimSuffix(digits[:whole]+"."+digits[whole:], ".")
		}
		list[i].Value = []byte(text)
	}
}

// systemAttributes validates the system attributes of a send. Only the trace header is allowed.
func systemAttributes(given map[string]attributeValue) (list []sqsmsg.Attribute, _ error) {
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
