package client

import (
	"bytes"
	"encoding"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
)

// encodeJSON is json.Marshal without the escaping of HTML, which would count towards the limit of a progress value.
func encodeJSON(value any) ([]byte, error) {
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(value)
	return bytes.TrimSuffix(out.Bytes(), []byte("\n")), err
}

// encodeValue is encodeJSON for a user's value. It refuses one of which a part would silently arrive as {}.
func encodeValue(value any) ([]byte, error) {
	encoded, err := encodeJSON(value)
	if err != nil || !bytes.Contains(encoded, []byte("{}")) {
		return encoded, err
	}
	// A second pass of the encoder visits exactly the values that tags and marshalers let into the first.
	var emptied reflect.Type
	visit := jsonv2.MarshalToFunc(func(_ *jsontext.Encoder, pointer any) error {
		if isEmptiedByJSON(pointer) {
			emptied = reflect.TypeOf(pointer).Elem()
		}
		return errors.ErrUnsupported // encode it as usual
	})
	_ = jsonv2.MarshalWrite(io.Discard, value, json.DefaultOptionsV1(), jsonv2.WithMarshalers(visit)) // the first pass has succeeded
	if emptied != nil {
		return nil, fmt.Errorf("%v has no exported fields, so its content would be lost", emptied)
	}
	return encoded, nil
}

// isEmptiedByJSON reports whether pointer points to a struct that has data, and no way to show it.
func isEmptiedByJSON(pointer any) bool {
	switch pointer.(type) {
	case json.Marshaler, jsonv2.MarshalerTo, encoding.TextMarshaler, encoding.TextAppender:
		return false
	}
	v := reflect.ValueOf(pointer).Elem()
	return v.Kind() == reflect.Struct && !v.IsZero() && !slices.ContainsFunc(reflect.VisibleFields(v.Type()), reflect.StructField.IsExported)
}
