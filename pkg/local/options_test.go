package local_test

import (
	"net/http"
	"reflect"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/pkg/local"
)

// setNonZero gives v a value that differs from the zero value of its type.
func setNonZero(t *testing.T, v reflect.Value) {
	t.Helper()
	switch v.Kind() {
	case reflect.String:
		v.SetString("x")
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Int64:
		v.SetInt(1)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
	case reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
	case reflect.Func:
		v.Set(reflect.MakeFunc(v.Type(), nil))
	case reflect.Interface:
		v.Set(reflect.ValueOf(http.NotFoundHandler()))
	case reflect.Struct:
		setNonZero(t, v.Field(0))
	default:
		t.Fatalf("cannot set a %v", v.Type())
	}
}

// Options repeats the fields of Config, because an embedded struct's fields cannot be named in a composite literal.
func TestConfigCopiesEveryOption(t *testing.T) {
	var configFields []string
	for _, field := range reflect.VisibleFields(reflect.TypeOf(new(local.Options).Config())) {
		sharedStorageOnly := field.Name == "AdvertiseURL" || field.Name == "NoOwnership"
		if !field.Anonymous && !sharedStorageOnly {
			configFields = append(configFields, field.Name)
		}
	}
	for _, name := range configFields {
		if _, ok := reflect.TypeFor[local.Options]().FieldByName(name); !ok {
			t.Errorf("Options lacks Config.%s", name)
		}
	}
	for _, option := range reflect.VisibleFields(reflect.TypeFor[local.Options]()) {
		var o local.Options
		setNonZero(t, reflect.ValueOf(&o).Elem().FieldByIndex(option.Index))
		config := reflect.ValueOf(o.Config())
		got := slices.DeleteFunc(slices.Clone(configFields), func(name string) bool { return config.FieldByName(name).IsZero() })
		want := []string{option.Name}
		if slices.Contains([]string{"Dir", "ShareRecords", "DiskReserve", "Backup"}, option.Name) {
			want = nil // Start uses them itself
		}
		if !slices.Equal(got, want) {
			t.Errorf("Options.%s sets the fields %v of Config, want %v", option.Name, got, want)
		}
	}
}
