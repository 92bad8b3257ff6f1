package fleet

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// vacuumFixture simulates a server that commits 100 transactions between two readings.
type vacuumFixture struct {
	vacuumMonitor
	next int64
	log  strings.Builder
}

// run takes readings for a time, and returns what was logged. holders returns the holders at each reading.
func (f *vacuumFixture) run(d time.Duration, holders func() []postgres.VacuumHolder) string {
	f.log.Reset()
	for range d / inspectInterval {
		time.Sleep(inspectInterval)
		f.next += 100
		f.observe(&postgres.Status{NextTransaction: f.next, VacuumHolders: holders()}, slog.New(slog.NewTextHandler(&f.log, nil)))
	}
	return f.log.String()
}

// holding returns a holder without a time that keeps everything from now on.
func (f *vacuumFixture) holding(kind postgres.HolderKind, name string) func() []postgres.VacuumHolder {
	id := f.next
	return func() []postgres.VacuumHolder {
		return []postgres.VacuumHolder{{Kind: kind, Name: name, Transactions: f.next - id}}
	}
}

// metrics returns the exported age, and the labels of the holder's series.
func (f *vacuumFixture) metrics(t *testing.T) (age time.Duration, labels string) {
	registry := prometheus.NewRegistry()
	registry.MustRegister(prometheus.CollectorFunc(f.collect))
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, family := range families {
		m := family.GetMetric()[0]
		age = time.Duration(m.GetGauge().GetValue() * float64(time.Second))
		for _, label := range m.GetLabel() {
			labels += label.GetName() + "=" + label.GetValue() + ";"
		}
	}
	return age, labels
}

func TestVacuumHolderIsReportedOnceWithItsName(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := new(vacuumFixture)
		standby := f.holding(postgres.HolderStandby, "reports")
		if log := f.run(time.Minute, standby); log != "" {
			t.Errorf("logged too early: %s", log)
		}
		if age, labels := f.metrics(t); age != 45*time.Second || labels != "" {
			t.Errorf("got the age %v and the labels %q, want the time since the first reading and no holder", age, labels)
		}
		if log := f.run(10*time.Minute, standby); strings.Count(log, "\n") != 1 || !strings.Contains(log, `level=WARN`) ||
			!strings.Contains(log, `the standby \"reports\"`) {
			t.Errorf("got the log %q, want one warning that names the standby", log)
		}
		const want = `holder=the standby "reports", which has hot_standby_feedback on;kind=standby;`
		if age, labels := f.metrics(t); age != 645*time.Second || labels != want {
			t.Errorf("got the age %v and the labels %q", age, labels)
		}

		session := func() []postgres.VacuumHolder {
			old := postgres.VacuumHolder{Kind: postgres.HolderTransaction, Name: "4711", Transactions: 5, Age: time.Hour, HasAge: true}
			return append(standby(), old)
		}
		if log := f.run(time.Minute, session); strings.Count(log, "\n") != 1 || !strings.Contains(log, "pg_terminate_backend(4711)") {
			t.Errorf("got the log %q, want one warning about the older session", log)
		}
		if log := f.run(time.Minute, func() []postgres.VacuumHolder { return nil }); strings.Count(log, "no longer held back") != 1 {
			t.Errorf("got the log %q, want the release", log)
		}
		if age, labels := f.metrics(t); age != 0 || labels != "" {
			t.Errorf("after the release, got the age %v and the labels %q", age, labels)
		}
	})
}

func TestAgeOfAVacuumHolderWithoutATime(t *testing.T) {
	lagging := func(transactions int64) func(*vacuumFixture) func() []postgres.VacuumHolder {
		return func(*vacuumFixture) func() []postgres.VacuumHolder {
			return func() []postgres.VacuumHolder {
				return []postgres.VacuumHolder{{Kind: postgres.HolderStandby, Transactions: transactions}}
			}
		}
	}
	const long = 3 * maxTransactionSamples * inspectInterval
	for name, c := range map[string]struct {
		holders func(*vacuumFixture) func() []postgres.VacuumHolder
		want    time.Duration
	}{
		"a standby that keeps up":            {lagging(50), 0},
		"a standby with overlapping queries": {lagging(2050), 20 * inspectInterval},
		"an abandoned slot": {
			func(f *vacuumFixture) func() []postgres.VacuumHolder { return f.holding(postgres.HolderSlot, "gone") }, long - inspectInterval,
		},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				f := new(vacuumFixture)
				f.run(long, c.holders(f))
				if age, _ := f.metrics(t); age != c.want || len(f.samples) > maxTransactionSamples {
					t.Errorf("got the age %v from %d samples, want %v", age, len(f.samples), c.want)
				}
			})
		})
	}
}
