package record_test

import (
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// releasedLevel is the highest level of the previous version. Nothing can be added to it or to a lower level.
const releasedLevel = record.FormatDistribution

// TestEveryStoredFieldHasALevel compares the kinds and fields up to releasedLevel with a list. The list changes only when
// releasedLevel does, or when a Go name changes.
func TestEveryStoredFieldHasALevel(t *testing.T) {
	const file = "testdata/released_fields.txt"
	found := map[string]bool{}
	for _, r := range record.OneOfEachKind() {
		level := record.LevelOfKind(r.Kind())
		if level < record.FormatBase || level > record.FormatLatest {
			t.Errorf("the kind %s has the unknown format level %d", r.Kind(), level)
		}
		if level <= releasedLevel {
			found["kind "+r.Kind().String()+" "+strconv.Itoa(int(level))] = true
			collectReleasedFields(t, reflect.TypeOf(r), found)
		}
	}
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	released := strings.Split(strings.TrimSpace(string(text)), "\n")
	for line := range found {
		if !slices.Contains(released, line) {
			t.Errorf("the previous version cannot read %q: give a kind level %[2]d, and a field the tag `format:\"%[2]d\"`", line, releasedLevel+1)
		}
	}
	for _, line := range released {
		if !found[line] {
			t.Errorf("the previous version writes %q (%s), which is gone or has another level", line, file)
		}
	}
}

// collectReleasedFields adds the fields inside typ that no tag puts above releasedLevel.
func collectReleasedFields(t *testing.T, typ reflect.Type, found map[string]bool) {
	switch typ.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		collectReleasedFields(t, typ.Elem(), found)
	case reflect.Struct:
		for field := range typ.Fields() {
			if field.Type == reflect.TypeFor[record.AdvisorySettings]() { // the previous version preserves advisory entries
				continue
			}
			tag := field.Tag.Get("format")
			line := strings.TrimSpace(typ.Name() + "." + field.Name + " " + tag)
			level, err := strconv.Atoi(tag)
			if tag != "" && (err != nil || level > int(record.FormatLatest)) {
				t.Errorf("%s: unknown format level", line)
			}
			if tag != "" && !omittedWhileEmpty(field) {
				t.Errorf("%s is stored even while it is empty: use omitempty for a slice or map, and otherwise omitzero", line)
			}
			if level <= int(releasedLevel) && !found[line] {
				found[line] = true
				collectReleasedFields(t, field.Type, found)
			}
		}
	default:
	}
}

// omittedWhileEmpty examines the fields of JSON records. The golden files cover the binary records.
func omittedWhileEmpty(field reflect.StructField) bool {
	options := field.Tag.Get("json")
	if options == "" || options == "-" {
		return true
	}
	switch field.Type.Kind() {
	case reflect.Slice, reflect.Map:
		return strings.Contains(options, ",omitempty")
	case reflect.Struct, reflect.Array:
		return strings.Contains(options, ",omitzero")
	default:
		return strings.Contains(options, ",omit")
	}
}
