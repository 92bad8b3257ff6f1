package awsapi

import (
	"cmp"
	"maps"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

// MaxParameters bounds the parameters of a Query request, and the items of a list or map. A full batch has fewer than
// 400.
const MaxParameters = 2000

// node is a node in the tree of Query parameters, whose names are split at dots: "Attribute.1.Name" is three levels
// deep.
type node struct {
	value    string
	children map[string]*node
}

// maxQueryDepth exceeds the depth of any valid parameter.
const maxQueryDepth = 10

// Query holds the parameters of a request in the Query protocol.
type Query struct{ root node }

// ParseQuery parses the parameters in a request's URL and body, and returns them with the name of the action.
func ParseQuery(r *http.Request, body []byte) (q Query, action string, _ error) {
	if err := cmp.Or(q.root.parse(r.URL.RawQuery), q.root.parse(strings.TrimSpace(string(body)))); err != nil {
		return q, "", err
	}
	name := q.root.children["Action"]
	if name == nil {
		return q, "", queryError(http.StatusBadRequest, "MissingAction", "The request must contain the parameter Action.")
	}
	return q, name.value, nil
}

// Decode stores the parameters in the struct that in points to. The schema must include its type.
func (q *Query) Decode(s Schema, in any) error { return q.root.fill(s, "", reflect.ValueOf(in).Elem()) }

func (n *node) parse(form string) error {
	if strings.Count(form, "&") >= MaxParameters {
		return queryError(http.StatusBadRequest, "InvalidParameterValue", "The request has more than %d parameters.", MaxParameters)
	}
	for pair := range strings.SplitSeq(form, "&") {
		rawName, rawValue, _ := strings.Cut(pair, "=")
		name, badName := url.QueryUnescape(rawName)
		value, badValue := url.QueryUnescape(rawValue)
		if badName != nil || badValue != nil {
			return queryError(http.StatusNotFound, "MalformedQueryString", "The parameter %s is not URL-encoded.", rawName)
		}
		at := n
		for _, part := range strings.SplitN(name, ".", maxQueryDepth) {
			if at.children == nil {
				at.children = make(map[string]*node)
			}
			if at.children[part] == nil {
				at.children[part] = new(node)
			}
			at = at.children[part]
		}
		at.value = value
	}
	return nil
}

// items returns the items of a list or map in numeric order. Old clients send a single item without a number.
func (n *node) items() (items []*node) {
	n = cmp.Or(n.children["member"], n.children["entry"], n) // SNS has these levels, and SQS does not
	byNumber := func(a, b string) int { return cmp.Or(len(a)-len(b), strings.Compare(a, b)) }
	for _, key := range slices.SortedFunc(maps.Keys(n.children), byNumber) {
		if isDigits(key) {
			items = append(items, n.children[key])
		}
	}
	if len(items) == 0 && (n.value != "" || len(n.children) > 0) {
		return []*node{n}
	}
	return items
}

// parameter maps one parameter name to a struct field.
type parameter struct {
	name  string
	field int
}

// Schema lists the parameters of struct types.
type Schema map[reflect.Type][]parameter

// NewSchema reads the json and query tags of the given types and of AttributeValue. JSON names also apply to lists and
// maps, because the Java SDKs send "Tags.1.Key" to SQS.
func NewSchema(types ...reflect.Type) Schema {
	s := make(Schema)
	for _, t := range append(types, reflect.TypeFor[AttributeValue]()) {
		for i := range t.NumField() {
			tag := t.Field(i).Tag
			for name := range strings.FieldsSeq(tag.Get("json") + " " + tag.Get("query")) {
				s[t] = append(s[t], parameter{name, i})
			}
		}
	}
	return s
}

// fill decodes the node into v, a part of an input. name is the parameter's name, for errors.
func (n *node) fill(s Schema, name string, v reflect.Value) (err error) {
	switch kind := v.Kind(); {
	case n == nil:
	case kind == reflect.String:
		v.SetString(n.value)
	case v.Type() == reflect.TypeFor[[]byte]():
		v.SetBytes([]byte(n.value))
	case kind == reflect.Int:
		number, err := strconv.ParseInt(n.value, 10, 64)
		if err != nil {
			return invalid(name, n.value, "Must be an integer")
		}
		v.SetInt(number)
	case kind == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		return n.fill(s, name, v.Elem())
	case kind == reflect.Slice:
		for _, item := range n.items() {
			v.Set(reflect.Append(v, reflect.Zero(v.Type().Elem())))
			err = cmp.Or(err, item.fill(s, name, v.Index(v.Len()-1)))
		}
	case kind == reflect.Map:
		return n.fillMap(s, name, v)
	case kind == reflect.Struct:
		for _, p := range s[v.Type()] {
			if given := n.children[p.name]; given != nil {
				err = cmp.Or(err, given.fill(s, p.name, v.Field(p.field)))
			}
		}
	}
	return err
}

func (n *node) fillMap(s Schema, name string, v reflect.Value) error {
	v.Set(reflect.MakeMap(v.Type()))
	for _, item := range n.items() {
		key, value := cmp.Or(item.children["Name"], item.children["Key"], item.children["key"]), reflect.New(v.Type().Elem()).Elem()
		if key == nil {
			return queryError(http.StatusBadRequest, "MissingParameter", "The request must contain the parameter %s.Name.", name)
		}
		if v.MapIndex(reflect.ValueOf(key.value)).IsValid() {
			return invalid(name, key.value, "The name is given more than once")
		}
		if err := cmp.Or(item.children["Value"], item.children["value"]).fill(s, name, value); err != nil {
			return err
		}
		v.SetMapIndex(reflect.ValueOf(key.value), value)
	}
	return nil
}

func invalid(parameter, value, reason string) error {
	return queryError(http.StatusBadRequest, "InvalidParameterValue", "Value %s for parameter %s is invalid. Reason: %s.", value, parameter, reason)
}
