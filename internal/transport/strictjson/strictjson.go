// Package strictjson decodes untrusted JSON into structs. It rejects input that encoding/json tolerates and that
// parsers interpret differently: unknown fields (names are case-sensitive), duplicate names, invalid UTF-8, unpaired
// surrogates, excessive nesting or array length, and trailing data. Errors name the field by its path, such as
// "messages[3].ttl", or "request" for the top level.
//
// Invariants:
//   - Every error caused by the input is a *queue.Error of KindInvalid.
//   - Memory use is a small multiple of the input.
//   - A byte slice receives the text of a JSON string, without base64 decoding.
//   - null means that a field is absent.
//   - A number that is out of range becomes the nearest value of its type, so that the caller's validation reports the
//     field's own limit.
//
// The package does not encode JSON, and supports neither interfaces, embedded structs nor struct tag options.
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

// Limits bound the input that a Decoder accepts.
type Limits struct {
	// Depth is the maximum nesting of arrays and objects.
	Depth int
	// Items is the maximum number of entries of an array or object.
	Items int
	// SkipUnknown is for protocols whose clients may send fields that the server does not know.
	SkipUnknown bool
}

// Decoder decodes JSON. It is safe for concurrent use.
type Decoder struct {
	limits Limits
	fields sync.Map // for each struct's reflect.Type, a map[string]int from JSON name to field index
}

// New creates a Decoder.
func New(limits Limits) *Decoder { return &Decoder{limits: limits} }

// Decode decodes data into dst, a pointer. It keeps no reference to data. After an error dst may be partly filled.
func (d *Decoder) Decode(data []byte, dst any) error { return d.decode(data, dst, false) }

// DecodeShared is like Decode, but avoids copying large strings: byte slices in dst may alias data.
func (d *Decoder) DecodeShared(data []byte, dst any) error { return d.decode(data, dst, true) }

func (d *Decoder) decode(data []byte, dst any, shared bool) error {
	s := decodeState{scanner: scanner{data: data, limits: d.limits}, decoder: d, shared: shared}
	s.skipSpace()
	if err := s.decodeValue(reflect.ValueOf(dst).Elem()); err != nil {
		return err
	}
	s.skipSpace()
	if s.pos < len(s.data) {
		return s.syntaxError("unexpected data after the JSON value")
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

type decodeState struct {
	scanner
	decoder *Decoder
	shared  bool
}

// decodeValue decodes the value at pos into v.
func (s *decodeState) decodeValue(v reflect.Value) error {
	if s.literal("null") {
		return nil
	}
	if u, ok := v.Addr().Interface().(json.Unmarshaler); ok {
		start := s.pos
		if err := s.skip(); err != nil {
			return err
		}
		if err := u.UnmarshalJSON(s.data[start:s.pos]); err != nil {
			return s.withPath(err)
		}
		return nil
	}
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		return s.decodeValue(v.Elem())
	case reflect.Struct:
		return s.decodeStruct(v)
	case reflect.Map:
		return s.decodeMap(v)
	case reflect.Slice:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			return s.decodeBytes(v)
		}
		return s.decodeSlice(v)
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
			return s.unmarshalText(u)
		}
		return s.decodeNumber(v)
	}
}

// unmarshalText decodes a numeric type that is written as a string, such as a time.
func (s *decodeState) unmarshalText(u encoding.TextUnmarshaler) error {
	text, err := s.text()
	if err != nil {
		return err
	}
	if err := u.UnmarshalText([]byte(text)); err != nil {
		return s.withPath(err)
	}
	return nil
}

// withPath adds the current path to the error of an unmarshaler.
func (s *decodeState) withPath(err error) error {
	text := err.Error()
	if e, ok := err.(*queue.Error); ok { //nolint:errorlint // the API's types return it unwrapped
		if _, rest, found := strings.Cut(e.Message, ": "); found {
			text = rest
		}
	}
	return queue.Invalid(s.field(), nil, "%s", text)
}

func (s *decodeState) decodeStruct(v reflect.Value) error {
	fields := s.decoder.fieldsOf(v.Type())
	var seen uint64 // one bit per field index; no struct of the API has more than 64 fields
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
		return s.decodeValue(v.Field(i))
	})
}

func (s *decodeState) decodeMap(v reflect.Value) error {
	v.Set(reflect.MakeMap(v.Type()))
	elem := reflect.New(v.Type().Elem()).Elem()
	return s.object(func(name []byte) error {
		key := reflect.ValueOf(string(name)).Convert(v.Type().Key())
		if v.MapIndex(key).IsValid() {
			return queue.Invalid(s.field(), nil, "is given more than once")
		}
		elem.SetZero()
		if err := s.decodeElement(elem); err != nil {
			return err
		}
		v.SetMapIndex(key, elem)
		return nil
	})
}

// decodeSlice decodes an array. It reuses the capacity of v if v is empty.
func (s *decodeState) decodeSlice(v reflect.Value) error {
	if v.IsNil() || v.Len() > 0 {
		v.Set(reflect.MakeSlice(v.Type(), 0, 0))
	}
	return s.array(func() error {
		n := v.Len()
		v.Grow(1)
		v.SetLen(n + 1)
		v.Index(n).SetZero()
		return s.decodeElement(v.Index(n))
	})
}

// decodeBytes decodes a string into a byte slice, which is non-nil afterwards.
func (s *decodeState) decodeBytes(v reflect.Value) error {
	b, copied, err := s.stringBytes()
	if err != nil {
		return err
	}
	if !copied && !s.shared {
		b = append([]byte{}, b...)
	}
	v.SetBytes(b[:len(b):len(b)])
	return nil
}

// decodeElement decodes an element of an array or map. Unlike a field, it must not be null unless it is a pointer.
func (s *decodeState) decodeElement(v reflect.Value) error {
	if v.Kind() != reflect.Pointer && bytes.HasPrefix(s.data[s.pos:], []byte("null")) {
		return queue.Invalid(s.field(), nil, "must not be null")
	}
	return s.decodeValue(v)
}

func (s *decodeState) decodeNumber(v reflect.Value) error {
	text, whole, err := s.numberText()
	if err != nil {
		return err
	}
	if !whole && v.Kind() != reflect.Float64 {
		text, whole = IntegerDigits(text)
		if !whole {
			return s.mismatch("an integer")
		}
	}
	switch v.Kind() {
	case reflect.Float64:
		f, _ := strconv.ParseFloat(text, 64) // the syntax is valid; overflow returns an infinity
		v.SetFloat(finite(f))
		return nil
	case reflect.Int, reflect.Int64:
		n, _ := strconv.ParseInt(text, 10, 64) // overflow returns the nearest value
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

// IntegerDigits rewrites a JSON number such as 10.0 or 1e3, which JSON Schema counts as an integer, as plain digits. ok
// is false if the number has a fraction.
func IntegerDigits(number string) (digits string, ok bool) {
	if !strings.ContainsAny(number, ".eE") {
		return number, true
	}
	f, _ := strconv.ParseFloat(number, 64)
	f = finite(f)
	return strconv.FormatFloat(f, 'f', -1, 64), f == math.Trunc(f)
}

func finite(f float64) float64 { return max(-math.MaxFloat64, min(f, math.MaxFloat64)) }
