package record_test

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// objectsWithoutRefs are the fields outside refs that name an object. They belong to the garbage collector's own records.
var objectsWithoutRefs = []string{"Garbage.Runs.Object", "ObjectReference.Object", "ObjectRelease.Run.Object", "Tombstone.Object"}

// refPlanter fills every place of a record that can hold a ref. The Object of each ref is the path of its field.
type refPlanter struct {
	planted []string
	// suspects are the other fields that may lead to an object: those that are named so, and those of any type.
	suspects []string
	// enclosing ends the descent in recursive types.
	enclosing []reflect.Type
}

func (p *refPlanter) fill(v reflect.Value, path string) {
	typ := v.Type()
	if slices.Contains(p.enclosing, typ) {
		return
	}
	p.enclosing = append(p.enclosing, typ)
	defer func() { p.enclosing = p.enclosing[:len(p.enclosing)-1] }()
	if !v.CanSet() {
		v = reflect.New(typ).Elem() // a ref in an unexported field is expected all the same
	}
	switch kind := typ.Kind(); {
	case typ == reflect.TypeFor[record.Ref]():
		v.Set(reflect.ValueOf(record.Ref{Object: path, Count: 1}))
		p.planted = append(p.planted, path)
	case kind == reflect.Struct:
		for i := range typ.NumField() {
			p.fill(v.Field(i), path+"."+typ.Field(i).Name)
		}
	case kind == reflect.Pointer, kind == reflect.Slice, kind == reflect.Array, kind == reflect.Map:
		p.fillContainer(v, path)
	case kind == reflect.Interface, kind == reflect.String && strings.Contains(path[strings.LastIndex(path, "."):], "Object"):
		p.suspects = append(p.suspects, path)
	}
}

// fillContainer gives v one element if that can hold a ref, and otherwise leaves it empty.
func (p *refPlanter) fillContainer(v reflect.Value, path string) {
	typ, before := v.Type(), len(p.planted)
	elem := reflect.New(typ.Elem())
	p.fill(elem.Elem(), path)
	switch {
	case len(p.planted) == before:
	case typ.Kind() == reflect.Pointer:
		v.Set(elem)
	case typ.Kind() == reflect.Slice:
		v.Set(reflect.Append(v, elem.Elem()))
	case typ.Kind() == reflect.Array:
		v.Index(0).Set(elem.Elem())
	default:
		v.Set(reflect.MakeMap(typ))
		v.SetMapIndex(reflect.Zero(typ.Key()), elem.Elem())
	}
}

func TestRefsInKnowsEveryFieldThatCanHoldARef(t *testing.T) {
	var suspects []string
	for _, r := range record.OneOfEachKind() {
		var p refPlanter
		v := reflect.ValueOf(r).Elem()
		p.fill(v, v.Type().Name())
		suspects = append(suspects, p.suspects...)

		var found []string
		for ref := range record.RefsIn(r) {
			found = append(found, ref.Object)
		}
		slices.Sort(found)
		slices.Sort(p.planted)
		if !slices.Equal(found, p.planted) {
			t.Errorf("RefsIn yields %q, but a %s can hold refs in %q: their bytes would be deleted", found, r.Kind(), p.planted)
		}
		if want := len(p.planted) > 0; record.HasRefs(r.Kind()) != want {
			t.Errorf("HasRefs(%s) must be %v", r.Kind(), want)
		}
	}
	slices.Sort(suspects)
	if !slices.Equal(suspects, objectsWithoutRefs) {
		t.Errorf("the fields %q may name objects, want only %q: only a Ref keeps an object alive", suspects, objectsWithoutRefs)
	}
}

func TestRefsInYieldsOwnedRefsAtTheirOffsets(t *testing.T) {
	refs := []record.Ref{{Object: "a", Count: 2}, record.DroppedRef(3, 1), {Object: "b", First: 4, Count: 1, Inline: true}}
	inSegment := []string{"a[0:2] at s/10", "b[4:5] at s/15"}
	for name, c := range map[string]struct {
		record meta.Record
		want   []string
	}{
		"head": {&record.Head{Segment: "s", TailFirst: 10, Start: 13, Tail: refs}, inSegment},
		"page": {&record.RefPage{Segment: "s", First: 10, Refs: refs}, inSegment},
		"delayed entry": {
			&record.Delayed{Ref: record.Ref{Object: "a", First: 2, Count: 4}, Removed: []uint32{1}}, []string{"a[2:3]", "a[4:6]"},
		},
		"emptied delayed entry": {&record.Delayed{Ref: record.Ref{Object: "a", Count: 1}, Removed: []uint32{0}}, nil},
		"garbage":               {&record.Garbage{Runs: []record.Run{{Object: "a", Count: 1}}}, nil},
		"no record":             {nil, nil},
	} {
		var got []string
		for ref := range record.RefsIn(c.record) {
			text := fmt.Sprintf("%s[%d:%d]", ref.Object, ref.First, ref.First+ref.Count)
			if ref.Segment != "" {
				text += fmt.Sprintf(" at %s/%d", ref.Segment, ref.Offset)
			}
			got = append(got, text)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestBackupNeedsOnlyReadableObjects(t *testing.T) {
	const now = 100
	one := func(object string) record.Ref { return record.Ref{Object: object, Count: 1} }
	var refs record.ObjectRefs
	got := map[string]bool{}
	for _, r := range []meta.Record{
		&record.Head{Segment: "s", Start: 1, TailFirst: 2, Tail: []record.Ref{
			one("in tail"), {Object: "inline", Count: 1, Inline: true}, {Object: "expired", Count: 1, MaxExpires: now},
		}},
		&record.RefPage{Segment: "s", Refs: []record.Ref{one("below start"), one("at start")}},
		&record.RefPage{Segment: "t", Refs: []record.Ref{one("without head")}},
		&record.Delayed{Ref: one("delayed")},
	} {
		for ref, readable := range refs.In(r, now) {
			got[ref.Object] = readable
		}
	}
	want := map[string]bool{"in tail": true, "expired": false, "below start": false, "at start": true, "without head": true, "delayed": true}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
