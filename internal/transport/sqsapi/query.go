package sqsapi

import (
	"cmp"
	"maps"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
)

func isForm(r *http.Request) bool {
	return strings.HasPrefix(strings.ToLower(r.Header.Get("Content-Type")), "application/x-www-form-urlencoded")
}

// node is a node in the tree of Query parameters, whose names are split at dots: "Attribute.1.Name" is three levels
// deep.
type node struct {
	value    string
	children map[string]*node
}

// maxQueryDepth exceeds the depth of any valid parameter.
const maxQueryDepth = 10

func (c *request) decodeQuery() error {
	root := new(node)
	if err := cmp.Or(root.parse(c.x.Request.URL.RawQuery), root.parse(strings.TrimSpace(string(c.x.Body)))); err != nil {
		return err
	}
	name := root.children["Action"]
	if name == nil {
		return errMissingAction.with("The request must contain the parameter Action.")
	}
	if err := c.selectAction(name.value); err != nil {
		return err
	}
	return root.fill("", reflect.ValueOf(&c.in).Elem())
}

func (n *node) parse(form string) error {
	if strings.Count(form, "&") >= maxParameters {
		return errParameter.with("The request has more than %d parameters.", maxParameters)
	}
	for pair := range strings.SplitSeq(form, "&") {
		rawName, rawValue, _ := strings.Cut(pair, "=")
		name, badName := url.QueryUnescape(rawName)
		value, badValue := url.QueryUnescape(rawValue)
		if badName != nil || badValue != nil {
			return errQueryString.with("The parameter %s is not URL-encoded.", rawName)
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

// parameters reads the struct tags once. JSON names also apply to lists and maps, because the Java SDKs send
// "Tags.1.Key".
var parameters = sync.OnceValue(func() map[reflect.Type][]parameter {
	all := make(map[reflect.Type][]parameter)
	for _, t := range []reflect.Type{reflect.TypeFor[input](), reflect.TypeFor[entry](), reflect.TypeFor[attributeValue]()} {
		for i := range t.NumField() {
			tag := t.Field(i).Tag
			for name := range strings.FieldsSeq(tag.Get("json") + " " + tag.Get("query")) {
				all[t] = append(all[t], parameter{name, i})
			}
		}
	}
	return all
})

// fill decodes the node into v, a part of an input. name is the parameter's name, for errors.
func (n *node) fill(name string, v reflect.Value) (err error) {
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
		return n.fill(name, v.Elem())
	case kind == reflect.Slice:
		for _, item := range n.items() {
			v.Set(reflect.Append(v, reflect.Zero(v.Type().Elem())))
			err = cmp.Or(err, item.fill(name, v.Index(v.Len()-1)))
		}
	case kind == reflect.Map:
		return n.fillMap(name, v)
	case kind == reflect.Struct:
		for _, p := range parameters()[v.Type()] {
			if given := n.children[p.name]; given != nil {
				err = cmp.Or(err, given.fill(p.name, v.Field(p.field)))
			}
		}
	}
	return err
}

func (n *node) fillMap(name string, v reflect.Value) error {
	v.Set(reflect.MakeMap(v.Type()))
	for _, item := range n.items() {
		key, value := cmp.Or(item.children["Name"], item.children["Key"]), reflect.New(v.Type().Elem()).Elem()
		if key == nil {
			return missing(name + ".Name")
		}
		if v.MapIndex(reflect.ValueOf(key.value)).IsValid() {
			return invalid(name, key.value, "The name is given more than once")
		}
		if err := item.children["Value"].fill(name, value); err != nil {
			return err
		}
		v.SetMapIndex(reflect.ValueOf(key.value), value)
	}
	return nil
}
