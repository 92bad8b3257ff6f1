package topiccmd

import "slices"

// description collects the rows that describe a topic or subscription. `show` prints all of them, and `status` only
// the summary.
type description struct{ all, summary [][2]any }

// add appends rows that are also part of the summary.
func (d *description) add(rows ...[2]any) {
	d.all = append(d.all, rows...)
	d.summary = append(d.summary, rows...)
}

// has reports whether there is a row with the name.
func (d *description) has(name string) bool {
	return slices.ContainsFunc(d.all, func(row [2]any) bool { return row[0] == name })
}

// addDetail appends a row that the summary omits.
func (d *description) addDetail(name string, value any) {
	d.all = append(d.all, [2]any{name, value})
}

// addSetting appends a row that the summary omits while it is empty or has its usual value.
func (d *description) addSetting(name, value, usual string) {
	if value == "" || value == usual {
		d.addDetail(name, value)
		return
	}
	d.add([2]any{name, value})
}
