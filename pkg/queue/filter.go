package queue

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// MaxFilterBytes limits the size of a filter as compact JSON, because filters are loaded with their topic.
const MaxFilterBytes = 4 << 10

// Filter selects messages. The zero Filter matches all messages.
type Filter struct {
	Headers HeaderFilter `json:"headers,omitempty"`
}

// IsZero reports whether the filter is empty, and so matches all messages.
func (f Filter) IsZero() bool { return len(f.Headers) == 0 }

// HeaderFilter matches a message if each header that it names meets one of its conditions. Names and values are
// compared byte for byte.
type HeaderFilter map[string]Conditions

// Conditions is a list of alternatives. In JSON, a single condition may be written without a list.
type Conditions []Condition

// Condition tests the value of one header. Exactly one field is set. An absent header matches only a condition with
// Exists set to false.
type Condition struct {
	// Equals matches an identical value. In JSON, such a condition is a plain string.
	Equals *string `json:"equals,omitempty"`
	Prefix *string `json:"prefix,omitempty"`
	Exists *bool   `json:"exists,omitempty"`
	// Range has two elements, the inclusive minimum and maximum of a numeric value. A nil element means no bound.
	Range []*float64 `json:"range,omitempty"`
	// Not matches a value that matches none of these conditions.
	Not Conditions `json:"not,omitempty"`
}

// Match reports whether a message matches f. header looks up one of the message's headers.
func (f HeaderFilter) Match(header func(name string) (value string, ok bool)) bool {
	for name, conditions := range f {
		if !conditions.match(header(name)) {
			return false
		}
	}
	return true
}

func (cs Conditions) match(value string, present bool) bool {
	return slices.ContainsFunc(cs, func(c Condition) bool { return c.match(value, present) })
}

func (c Condition) match(value string, present bool) bool {
	switch {
	case c.Exists != nil:
		return present == *c.Exists
	case !present:
		return false
	case c.Equals != nil:
		return value == *c.Equals
	case c.Prefix != nil:
		return strings.HasPrefix(value, *c.Prefix)
	case len(c.Range) == 2:
		n, ok := decimal(value)
		return ok && (c.Range[0] == nil || n >= *c.Range[0]) && (c.Range[1] == nil || n <= *c.Range[1])
	}
	return !c.Not.match(value, true)
}

// decimal parses a decimal number. Unlike strconv.ParseFloat, it rejects words such as "inf".
func decimal(text string) (float64, bool) {
	text = strings.TrimSpace(text)
	if strings.Trim(text, "0123456789+-.eE") != "" {
		return 0, false
	}
	n, err := strconv.ParseFloat(text, 64)
	return n, err == nil
}

// Validate returns an error of KindInvalid if f is malformed or too large. The error's Field is the path of the invalid
// condition, starting with field.
func (f HeaderFilter) Validate(field string) error {
	for _, name := range slices.Sorted(maps.Keys(f)) {
		if name == "" || len(name) > MaxHeaderNameBytes {
			return Invalid(field, MaxHeaderNameBytes, "the name of a header must have 1 to %d bytes", MaxHeaderNameBytes)
		}
		if err := f[name].validate(field+"."+name, false); err != nil {
			return err
		}
	}
	switch text, err := json.Marshal(f); {
	case err != nil:
		return Invalid(field, nil, "has a number that is not finite")
	case len(text) > MaxFilterBytes:
		return Invalid(field, MaxFilterBytes, "is larger than %d bytes", MaxFilterBytes)
	}
	return nil
}

func (cs Conditions) validate(field string, negated bool) error {
	if len(cs) == 0 {
		return Invalid(field, nil, "needs at least one condition")
	}
	for i, c := range cs {
		at := field + "[" + strconv.Itoa(i) + "]"
		switch {
		case c.fields() != 1:
			return Invalid(at, nil, `must be a string, or one of {"prefix":"re"}, {"exists":true}, {"range":[1,5]} and {"not":["x"]}`)
		case c.Range != nil && len(c.Range) != 2, len(c.Range) == 2 && c.Range[0] != nil && c.Range[1] != nil && *c.Range[0] > *c.Range[1]:
			return Invalid(at+".range", nil, "must be a minimum and a maximum; null means unbounded")
		case negated && (c.Not != nil || c.Exists != nil):
			return Invalid(at, nil, "must be a string, a prefix or a range")
		case c.Not != nil:
			if err := c.Not.validate(at+".not", true); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c Condition) fields() (n int) {
	for _, set := range []bool{c.Equals != nil, c.Prefix != nil, c.Exists != nil, c.Range != nil, c.Not != nil} {
		if set {
			n++
		}
	}
	return n
}

// String returns the filter as JSON, or "" if it is empty.
func (f HeaderFilter) String() string {
	if len(f) == 0 {
		return ""
	}
	text, _ := json.Marshal(f) // Validate rejects filters that cannot be encoded
	return string(text)
}

// conditionFields is a Condition without its methods.
type conditionFields Condition

// MarshalJSON implements json.Marshaler.
func (c Condition) MarshalJSON() ([]byte, error) {
	if c.Equals != nil && c.fields() == 1 {
		return json.Marshal(*c.Equals)
	}
	return json.Marshal(conditionFields(c))
}

// UnmarshalJSON implements json.Unmarshaler. An invalid condition is decoded as an empty one, so that Validate can
// report it with its path.
func (c *Condition) UnmarshalJSON(b []byte) error {
	*c = Condition{}
	if bytes.HasPrefix(b, []byte(`"`)) {
		return json.Unmarshal(b, &c.Equals)
	}
	var fields conditionFields
	if decodeKnown(b, &fields) == nil {
		*c = Condition(fields)
	}
	return nil
}

// UnmarshalJSON implements json.Unmarshaler.
func (cs *Conditions) UnmarshalJSON(b []byte) error {
	const maxTextBytes = 16 * MaxFilterBytes // allows for whitespace; bounded because each nesting level parses the text again
	switch {
	case len(b) > maxTextBytes:
		return Invalid("filter", MaxFilterBytes, "is larger than %d bytes", MaxFilterBytes)
	case string(b) == "null":
		return nil
	case bytes.HasPrefix(b, []byte("[")):
		return json.Unmarshal(b, (*[]Condition)(cs))
	}
	*cs = make(Conditions, 1)
	return (*cs)[0].UnmarshalJSON(b)
}

func decodeKnown(text []byte, into any) error {
	d := json.NewDecoder(bytes.NewReader(text))
	d.DisallowUnknownFields()
	return d.Decode(into)
}

// ParseFilter parses a filter in command-line syntax. Each term is a Filter in JSON, or has one of these forms:
//
//	kind=new   kind!=old   kind^=re   size=1..5   size=10..   kind   !kind
//
// Terms for the same header are alternatives, except that its != terms combine into a single alternative. Empty terms
// are ignored. The error is of KindInvalid.
func ParseFilter(terms []string) (Filter, error) {
	f := HeaderFilter{}
	for _, term := range terms {
		term = strings.TrimSpace(strings.TrimPrefix(term, "\ufeff"))
		switch {
		case term == "":
		case term[0] == '{':
			var whole Filter
			if decodeKnown([]byte(term), &whole) != nil || !json.Valid([]byte(term)) {
				return Filter{}, Invalid("filter", nil, `is not JSON like {"headers":{"kind":["new"]}}`)
			}
			for name, conditions := range whole.Headers {
				f[name] = append(f[name], conditions...)
			}
		default:
			name, c := parseTerm(term)
			name = strings.TrimSpace(name)
			if strings.ContainsAny(name, "<>~! ") || strings.HasPrefix(strings.TrimLeft(term[len(name):], " "), "==") {
				return Filter{}, Invalid("filter", nil, "%q is not a valid filter term: use NAME=VALUE, NAME!=VALUE, NAME^=PREFIX, NAME=MIN..MAX, NAME or !NAME", term)
			}
			if i := slices.IndexFunc(f[name], func(o Condition) bool { return o.Not != nil }); i >= 0 && c.Not != nil {
				f[name][i].Not = append(f[name][i].Not, c.Not...)
			} else {
				f[name] = append(f[name], c)
			}
		}
	}
	return Filter{Headers: f}, f.Validate("filter")
}

func parseTerm(term string) (string, Condition) {
	name, value, compares := strings.Cut(term, "=")
	if !compares {
		exists := name[0] != '!'
		return strings.TrimPrefix(name, "!"), Condition{Exists: &exists}
	}
	value = strings.TrimSpace(value)
	if name, ok := strings.CutSuffix(name, "^"); ok {
		return name, Condition{Prefix: &value}
	}
	if name, ok := strings.CutSuffix(name, "!"); ok {
		return name, Condition{Not: Conditions{parseValue(value)}}
	}
	return name, parseValue(value)
}

// parseValue returns a range condition if value is a range, and otherwise an equality condition.
func parseValue(value string) Condition {
	lo, hi, isRange := strings.Cut(value, "..")
	ends := make([]*float64, 2)
	for i, text := range []string{lo, hi} {
		if n, ok := decimal(text); ok {
			ends[i] = &n
		} else if text != "" {
			isRange = false
		}
	}
	if !isRange || lo+hi == "" {
		return Condition{Equals: &value}
	}
	return Condition{Range: ends}
}
