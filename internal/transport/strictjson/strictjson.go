// Package strictjson decodes untrusted JSON into structs. It rejects what encoding/json tolerates and parsers interpret
// differently: unknown fields (names are case-sensitive), duplicate names, invalid UTF-8 and unpaired surrogates, nesting
// and arrays beyond a limit, and trailing data. Errors name the field by its path: "messages[3].ttl".
//
// Vocabulary: a path leads from the top of the text to a field; "request" stands for the top.
//
// Invariants: every error is a *queue.Error of KindInvalid or KindTooLarge; memory is bounded by a
// small multiple of the input; byte slices are filled with text, as strings are; null means that a field is absent; a
// number that is out of range becomes the nearest one of the type, so that the caller's check names the limit of the
// field.
//
// Non-goals: writing JSON; interfaces, embedded structs and the options of struct tags.
package strictjson

import (
	"bytes"
	"encoding"
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Limits bound what a Decoder takes.
type Limits struct {
	// Depth is the maximum nesting of arrays and objects.
	Depth int
	// Items is the maximum number of entries of an array or object.
	Items int
	// SkipUnknown is for protocols whose clients may send fields that the server does not know.
	SkipUnknown bool
}

// Decoder reads JSON. Safe for concurrent use.
type Decoder struct {
	limits Limits
	fields sync.Map // reflect.Type of a struct: map[string]int, the field's number by its JSON name
}

// New creates a Decoder.
func New(limits Limits) *Decoder { return &Decoder{limits: limits} }

// Decode decodes data into dst, a pointer. It keeps no reference to data. After an error dst may be partly filled.
func (d *Decoder) Decode(data []byte, dst any) error { return d.decode(data, dst, false) }

// DecodeShared is Decode without copies of large texts: byte slices in dst may be parts of data.
func (d *Decoder) DecodeShared(data []byte, dst any) error { return d.decode(data, dst, true) }

func (d *Decoder) decode(data []byte, dst any, shared bool) error {
	s := state{scanner: scanner{data: data, limits: d.limits}, decoder: d, shared: shared}
	s.space()
	if err := s.value(reflect.ValueOf(dst).Elem()); err != nil {
		return err
	}
	s.space()
	if s.pos < len(s.data) {
		return s.syntax("unexpected data after the JSON value")
	}
	return nil
}

func (d *Decoder) fieldsOf(t reflect.Type) map[string]int {
	if known, ok := d.fields.Load(t); ok {
		return known.(map[string]int)
	}
	fields := make(map[string]int, t.NumField())
	for i := range t.NumField() {
		name, _, _ := strings.Cut(t.Field(i).Tag.Get("json"), ",")
		if name != "" && name != "-" {
			fields[name] = i
		}
	}
	d.fields.Store(t, fields)
	return fields
}

type state struct {
	scanner
	decoder *Decoder
	shared  bool
}

// value reads the value at pos into v.
func (s *state) value(v reflect.Value) error {
	if s.literal("null") {
		return nil
	}
	if u, ok := v.Addr().Interface().(json.Unmarshaler); ok {
		start := s.pos
		if err := s.skip(); err != nil {
			return err
		}
		if err := u.UnmarshalJSON(s.data[start:s.pos]); err != nil {
			return s.relabel(err)
		}
		return nil
	}
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		return s.value(v.Elem())
	case reflect.Struct:
		return s.structure(v)
	case reflect.Map:
		return s.mapping(v)
	case reflect.Slice:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			return s.bytes(v)
		}
		return s.slice(v)
	case reflect.String:
		text, err := s.text()
		v.SetString(text)
		return err
	case reflect.Bool:
		switch {
		case s.literal("true"):
			v.SetBool(true)
		case s.literal("false"):
			v.SetBool(false)
		default:
			return s.mismatch("true or false")
		}
		return nil
	default:
		if u, ok := v.Addr().Interface().(encoding.TextUnmarshaler); ok {
			return s.textual(u)
		}
		return s.number(v)
	}
}

// textual reads a number that is written as a string, such as a time.
func (s *state) textual(u encoding.TextUnmarshaler) error {
	text, err := s.text()
	if err != nil {
		return err
	}
	if err := u.UnmarshalText([]byte(text)); err != nil {
		return s.relabel(err)
	}
	return nil
}

// relabel adds the path to the error of a json.Unmarshaler.
func (s *state) relabel(err error) error {
	text := err.Error()
	if e, ok := err.(*queue.Error); ok { //nolint:errorlint // the types here give it as it is
		if _, rest, found := strings.Cut(e.Message, ": "); found {
			text = rest
		}
	}
	return queue.Invalid(s.field(), nil, "%s", text)
}

func (s *state) structure(v reflect.Value) error {
	fields := s.decoder.fieldsOf(v.Type())
	var seen uint64 // by number of field: no struct of the API has more than 64
	return s.object(func(name []byte) error {
		i, ok := fields[string(name)]
		if !ok && s.limits.SkipUnknown {
			return s.skip()
		}
		if !ok {
			return &queue.Error{Kind: queue.KindInvalid, Field: s.field(), Message: "unknown field " + strconv.Quote(s.field())}
		}
		if seen&(1<<i) != 0 {
			return queue.Invalid(s.field(), nil, "is given more than once")
		}
		seen |= 1 << i
		return s.value(v.Field(i))
	})
}

func (s *state) mapping(v reflect.Value) error {
	v.Set(reflect.MakeMap(v.Type()))
	elem := reflect.New(v.Type().Elem()).Elem()
	return s.object(func(name []byte) error {
		key := reflect.ValueOf(string(name)).Convert(v.Type().Key())
		if v.MapIndex(key).IsValid() {
			return queue.Invalid(s.field(), nil, "is given more than once")
		}
		elem.SetZero()
		if err := s.entry(elem); err != nil {
			return err
		}
		v.SetMapIndex(key, elem)
		return nil
	})
}

// slice uses the room of an empty slice that v has already.
func (s *state) slice(v reflect.Value) error {
	if v.IsNil() || v.Len() > 0 {
		v.Set(reflect.MakeSlice(v.Type(), 0, 0))
	}
	return s.array(func() error {
		n := v.Len()
		v.Grow(1)
		v.SetLen(n + 1)
		v.Index(n).SetZero()
		return s.entry(v.Index(n))
	})
}

// bytes reads text into a byte slice, which is not nil afterwards.
func (s *state) bytes(v reflect.Value) error {
	b, own, err := s.raw()
	if err != nil {
		return err
	}
	if !own && !s.shared {
		b = append([]byte{}, b...)
	}
	v.SetBytes(b[:len(b):len(b)])
	return nil
}

// entry reads an entry of an array or a map. Unlike a field it must not be null, unless it is a pointer.
func (s *state) entry(v reflect.Value) error {
	if v.Kind() != reflect.Pointer && bytes.HasPrefix(s.data[s.pos:], []byte("null")) {
		return queue.Invalid(s.field(), nil, "must not be null")
	}
	return s.value(v)
}

func (s *state) number(v reflect.Value) error {
	text, whole, err := s.numberText()
	if err != nil {
		return err
	}
	if !whole && v.Kind() != reflect.Float64 {
		if text, whole = Whole(text); !whole {
			return s.mismatch("an integer")
		}
	}
	switch v.Kind() {
	case reflect.Float64:
		f, _ := strconv.ParseFloat(text, 64) // the text is a number; out of range gives an infinity
		v.SetFloat(finite(f))
		return nil
	case reflect.Int, reflect.Int64:
		n, _ := strconv.ParseInt(text, 10, 64) // out of range gives the nearest
		v.SetInt(n)
		return nil
	case reflect.Uint64:
		if text[0] == '-' && strings.Trim(text, "-0") != "" {
			return queue.Invalid(s.field(), 0, "must not be negative")
		}
		n, _ := strconv.ParseUint(strings.TrimPrefix(text, "-"), 10, 64)
		v.SetUint(n)
		return nil
	}
	return &queue.Error{Op: "decode JSON", Kind: queue.KindInternal, Message: fmt.Sprintf("no rule for %v", v.Type())}
}

// Whole writes a JSON number such as 10.0 or 1e3, which is an integer in the sense of JSON Schema, in digits. ok is false if it
// has a fraction.
func Whole(number string) (digits string, ok bool) {
	if !strings.ContainsAny(number, ".eE") {
		return number, true
	}
	f, _ := strconv.ParseFloat(number, 64)
	f = finite(f)
	return strconv.FormatFloat(f, 'f', -1, 64), f == math.Trunc(f)
}

func finite(f float64) float64 { return max(-math.MaxFloat64, min(f, math.MaxFloat64)) }
