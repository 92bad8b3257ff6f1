package awsapi

import (
	"cmp"
	"encoding/base64"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
)

// AttributeValue is a message attribute as a request has it.
type AttributeValue struct {
	Type     string   `json:"DataType"`
	Text     []byte   `json:"StringValue"`
	Base64   []byte   `json:"BinaryValue"`
	Texts    []string `json:"StringListValues" query:"StringListValue"`
	Binaries []string `json:"BinaryListValues" query:"BinaryListValue"`
}

// Problem is a rule that a message attribute violates. SQS and SNS have the same rules, but different error texts.
type Problem uint8

// The problems, in the order in which they are checked.
const (
	noProblem Problem = iota
	NameEmpty
	NameTooLong
	NameReserved
	NameLeadingDot
	NameTrailingDot
	NameDoubleDot
	NameCharacter
	TypeTooLong
	TypeUnknown
	ValueIsList
	ValueNotBase64
	ValueInWrongField
	ValueEmpty
	ValueInBothFields
	ValueCharacter
	NumberMalformed
	NumberTooPrecise
	NumberOutOfRange
)

// maxAttributeNameBytes also bounds attribute types.
const maxAttributeNameBytes = 256

// InvalidAttribute is a message attribute and its problem.
type InvalidAttribute struct {
	Problem Problem
	Name    string
	AttributeValue
}

// Describe returns the text for the problem, with its placeholders replaced.
func (a *InvalidAttribute) Describe(texts map[Problem]string) string {
	base, _, _ := strings.Cut(a.Type, ".")
	nameChar, _ := utf8.DecodeRuneInString(strings.TrimLeftFunc(a.Name, isNameRune))
	return strings.NewReplacer(
		"{name}", a.Name, "{type}", a.Type, "{base}", base, "{field}", strings.Replace(base, "Number", "String", 1),
		"{value}", Format("%s", string(a.Text)), "{name-char}", Format("#x%X", nameChar), "{value-char}", Format("#x%X", FirstForbidden(a.Text)),
	).Replace(texts[a.Problem])
}

// DecodeAttributes validates a message's attributes, and returns them with the size that they add to the message. Names
// that AWS reserves are valid only with one of the given prefixes.
func DecodeAttributes(given map[string]AttributeValue, allowed ...string) (list []sqsmsg.Attribute, size int, _ *InvalidAttribute) {
	for name, v := range given {
		value, valueProblem := v.decode()
		if problem := cmp.Or(checkAttributeName(name, allowed), valueProblem); problem != noProblem {
			return nil, 0, &InvalidAttribute{problem, name, v}
		}
		list = append(list, sqsmsg.Attribute{Name: name, Type: v.Type, Value: value})
		size += len(name) + len(v.Type) + len(value)
	}
	sqsmsg.Sort(list)
	return list, size, nil
}

func checkAttributeName(name string, allowed []string) Problem {
	first, _, dotted := strings.Cut(name, ".")
	reserved := dotted && (strings.EqualFold(first, "AWS") || strings.EqualFold(first, "Amazon"))
	switch {
	case name == "":
		return NameEmpty
	case len(name) > maxAttributeNameBytes:
		return NameTooLong
	case reserved && !slices.ContainsFunc(allowed, func(prefix string) bool { return strings.HasPrefix(name, prefix) }):
		return NameReserved
	case first == "":
		return NameLeadingDot
	case strings.HasSuffix(name, "."):
		return NameTrailingDot
	case strings.Contains(name, ".."):
		return NameDoubleDot
	case strings.TrimLeftFunc(name, isNameRune) != "":
		return NameCharacter
	}
	return noProblem
}

// isNameRune accepts non-ASCII letters as SQS does, although its guide does not say so.
func isNameRune(r rune) bool {
	return unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune("-_.", r)
}

func (v *AttributeValue) decode() ([]byte, Problem) {
	base, label, dotted := strings.Cut(v.Type, ".")
	value := v.Text
	var err error
	if base == "Binary" {
		value, err = base64.StdEncoding.AppendDecode(nil, v.Base64)
	}
	switch {
	case len(v.Type) > maxAttributeNameBytes:
		return nil, TypeTooLong
	case base != "String" && base != "Number" && base != "Binary", dotted && label == "", !sqsmsg.IsText([]byte(v.Type)):
		return nil, TypeUnknown
	case len(v.Texts)+len(v.Binaries) > 0:
		return nil, ValueIsList
	case err != nil:
		return nil, ValueNotBase64
	case len(value) == 0 && len(v.Text)+len(v.Base64) > 0:
		return nil, ValueInWrongField
	case len(value) == 0:
		return nil, ValueEmpty
	case len(v.Text) > 0 && len(v.Base64) > 0:
		return nil, ValueInBothFields
	case !sqsmsg.IsText(v.Text):
		return nil, ValueCharacter
	case base == "Number":
		return value, checkNumber(string(value))
	}
	return value, noProblem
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

func checkNumber(text string) Problem {
	parts := decimal.FindStringSubmatch(text)
	if len(parts) == 0 || parts[2]+parts[3] == "" {
		return NumberMalformed
	}
	switch digits, exponent := significant(parts); {
	case len(digits) > 38:
		return NumberTooPrecise
	case digits != "" && (exponent < -128 || exponent > 126 || exponent == 126 && digits != "1"):
		return NumberOutOfRange
	}
	return noProblem
}

// TrimNumbers rewrites the values of type Number without an exponent or needless zeros, as SQS does.
func TrimNumbers(list []sqsmsg.Attribute) {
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
