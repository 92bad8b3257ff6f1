// Package page puts what the runs gave into tables.
//
// Invariants: the same rows give the same bytes. Every peer has a line in every workload's table, with the reason where
// it has no figures; no line is left out for being unfavourable.
package page

import (
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/bench/internal/machine"
	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/result"
	"github.com/spillway-mq/spillway/bench/internal/workload"
	"github.com/spillway-mq/spillway/tests/support/doctable"
)

// Page is what is written.
type Page struct {
	Machine   machine.Machine
	Rows      []result.Row
	Peers     []peer.Peer
	Workloads []workload.Workload
}

// row gives a peer's row; nil if there is none.
func (p *Page) row(w *workload.Workload, name string) *result.Row {
	for i := range p.Rows {
		if p.Rows[i].Workload == w.Name && p.Rows[i].Peer == name {
			return &p.Rows[i]
		}
	}
	return nil
}

// reached is what a peer's runs came to: p99 of times, or a rate.
func reached(w *workload.Workload, r *result.Row) string {
	if w.Trickle() {
		return duration(r.EndP99.Median)
	}
	return count(r.Out.Median) + "/s"
}

// faster is by how much the first peer was faster than that of the row: at p99 of times, or in rates.
func faster(w *workload.Workload, r *result.Row) string {
	v := r.RatioOut.Median
	if w.Trickle() && r.RatioEnd.Median > 0 {
		v = 1 / r.RatioEnd.Median
	}
	switch {
	case v == 0:
		return ""
	case v >= 10:
		return count(math.Round(v)) + "×"
	}
	return fmt.Sprintf("%.2g×", v)
}

// Summary has the first peer's figures, and how much faster it was than each other.
func (p *Page) Summary() string {
	rows := [][]string{{"system"}}
	for i := range p.Workloads {
		rows[0] = append(rows[0], p.Workloads[i].Name)
	}
	for i, x := range p.Peers {
		title, figure := x.Title, faster
		if i == 0 {
			title, figure = "**"+x.Title+"**", reached
		}
		cells := []string{title}
		for j := range p.Workloads {
			cell := "not run"
			if r := p.row(&p.Workloads[j], x.Name); r != nil {
				if cell = figure(&p.Workloads[j], r); r.Runs == 0 {
					cell, _, _ = strings.Cut(r.Status, ":")
				}
			}
			cells = append(cells, cell)
		}
		rows = append(rows, cells)
	}
	return doctable.Render(rows)
}

// Results are the machine, the peers, and a table for each workload.
func (p *Page) Results() string {
	m := &p.Machine
	text := fmt.Sprintf("%s, %d cores, %.0f GB of memory, %s, %s; %.0f durable appends of 4 KB a second, one after another; load average before %.2f. %s, commit %s.\n\n",
		m.CPU, m.Cores, float64(m.Memory)/(1<<30), m.Kernel, m.Go, m.Syncs, m.Load, m.Date, m.Commit)
	peers := [][]string{{"system", "version", "an acknowledgement means", "setting"}}
	for i := range p.Peers {
		x := &p.Peers[i]
		version := ""
		for j := range p.Rows {
			if p.Rows[j].Peer == x.Name && p.Rows[j].Version != "" {
				version = p.Rows[j].Version
			}
		}
		peers = append(peers, []string{x.Title, version, x.Durability, x.Notes[""]})
	}
	text += doctable.Render(peers)
	for i := range p.Workloads {
		w := &p.Workloads[i]
		text += fmt.Sprintf("\n## %s: %s\n\n%s", w.Name, w.Title, doctable.Render(p.table(w)))
	}
	return text
}

func (p *Page) table(w *workload.Workload) [][]string {
	rows := [][]string{{"system", "in /s", "out /s", "p50", "p99", "Spillway faster", "CPU s, server + client", "memory MB", "note"}}
	for i := range p.Peers {
		x := &p.Peers[i]
		cells := make([]string, len(rows[0]))
		cells[0] = x.Title
		r := p.row(w, x.Name)
		switch {
		case r == nil:
			cells[len(cells)-1] = "not run"
		case r.Runs == 0:
			cells[len(cells)-1] = r.Status
		default:
			p50, p99 := r.CallP50, r.CallP99
			if w.Trickle() {
				p50, p99 = r.EndP50, r.EndP99
			}
			cells = []string{
				x.Title, spread(r.In, count), spread(r.Out, count), duration(p50.Median), spread(p99, duration), faster(w, r),
				count(r.ServerCPU.Median) + " + " + count(r.ClientCPU.Median), fmt.Sprintf("%.0f", r.Peak.Median/1e6), note(w, x, r),
			}
		}
		rows = append(rows, cells)
	}
	return rows
}

// note is what a line's reader has to know.
func note(w *workload.Workload, x *peer.Peer, r *result.Row) string {
	var notes []string
	if r.Status != "" {
		notes = append(notes, fmt.Sprintf("only %d runs count; %s", r.Runs, r.Status))
	}
	if n := r.Twice.Most; n > 0 {
		notes = append(notes, fmt.Sprintf("up to %s came twice", count(n)))
	}
	if n := x.Notes[w.Name]; n != "" {
		notes = append(notes, n)
	}
	return strings.Join(notes, "; ")
}

func spread(s result.Spread, text func(float64) string) string {
	if text(s.Least) == text(s.Most) {
		return text(s.Median)
	}
	return fmt.Sprintf("%s (%s–%s)", text(s.Median), text(s.Least), text(s.Most))
}

func duration(seconds float64) string {
	switch d := time.Duration(seconds * float64(time.Second)); {
	case d >= time.Second:
		return fmt.Sprintf("%.1f s", seconds)
	case d >= 10*time.Millisecond:
		return fmt.Sprintf("%.0f ms", seconds*1000)
	default:
		return fmt.Sprintf("%.1f ms", seconds*1000)
	}
}

// count writes a number with commas, below 100 with a digit more.
func count(v float64) string {
	if v < 100 && v != float64(int64(v)) {
		return fmt.Sprintf("%.1f", v)
	}
	digits := fmt.Sprintf("%.0f", v)
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}
