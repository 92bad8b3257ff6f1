package pgoutbox

import (
	"context"
	_ "embed" // for the SQL files
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Version is the version of the tables and functions that this program installs. It also drains earlier versions.
const Version = 3

var (
	//go:embed install.sql
	tablesSQL string
	//go:embed enqueue.sql
	enqueueSQL string
	//go:embed drain.sql
	drainSQL string
	//go:embed names.sql
	namesSQL string
	//go:embed privileges.sql
	privilegesSQL string
	//go:embed uninstall.sql
	uninstallSQL string

	installSQL = strings.Join([]string{tablesSQL, enqueueSQL, namesSQL, drainSQL, privilegesSQL}, "\n")
)

// SQL returns the statements that install the outbox. They are idempotent, and have no BEGIN or COMMIT.
func SQL() string { return installSQL }

// UninstallSQL returns one statement that removes the outbox. The statement fails if there are unsent rows.
func UninstallSQL() string { return uninstallSQL }

// SingleStatement wraps statements in one, for drivers that prepare every statement and so accept only one at a time.
func SingleStatement(sql string) string {
	tag := "outbox"
	for strings.Contains(sql, "$"+tag) { // the name of a role may contain anything
		tag += "_"
	}
	return fmt.Sprintf("DO $%[1]s$ BEGIN EXECUTE $%[1]s_sql$\n%[2]s$%[1]s_sql$; END $%[1]s$;\n", tag, sql)
}

// Grants names the roles that may enqueue, and those that may drain and manage the outbox. The owner may do both.
type Grants struct{ Enqueue, Drain []string }

// GrantSQL returns the statements that apply the grants.
func GrantSQL(g Grants) string {
	var sql strings.Builder
	grant := func(function string, roles []string) {
		for _, role := range roles {
			literal := "'" + strings.ReplaceAll(role, "'", "''") + "'"
			if strings.Contains(role, `\`) {
				literal = "E" + strings.ReplaceAll(literal, `\`, `\\`)
			}
			sql.WriteString("SELECT spillway." + function + "(" + literal + ");\n")
		}
	}
	grant("grant_enqueue", g.Enqueue)
	grant("grant_drain", g.Drain)
	return sql.String()
}

// Install installs or upgrades the outbox and applies the grants, in one transaction. changed is false if this version was
// installed already; missing tables and functions are still restored.
func (db *DB) Install(ctx context.Context, g Grants) (changed bool, err error) {
	var installed int
	err = db.transact(ctx, callTimeout, func(b *pgx.Batch) { b.Queue(versionSQL).QueryRow(into(&installed)) })
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		return false, db.installError(err)
	}
	if installed > Version {
		return false, db.versionError(installed)
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if _, err := db.pool.Exec(ctx, "BEGIN ISOLATION LEVEL READ COMMITTED;\n"+installSQL+GrantSQL(g)+"COMMIT"); err != nil {
		return false, db.installError(db.wrapError(err))
	}
	return installed != Version, nil
}

// installError replaces the advice for a missing privilege, because no grant allows a role to install the outbox.
func (db *DB) installError(err error) error {
	server, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || server.Code != insufficientPrivilege {
		return err
	}
	return &queue.Error{
		Op: "install outbox", Subject: db.name, Kind: queue.KindDenied, Err: server,
		Message: "the role must own the schema spillway and its outbox, or be allowed to create that schema",
	}
}

const versionSQL = `SELECT spillway.outbox_version()`

func (db *DB) versionError(installed int) error {
	return &queue.Error{
		Op: "outbox", Subject: db.name, Kind: queue.KindInvalid,
		Message: fmt.Sprintf("the outbox has version %d, and this program knows only versions up to %d; upgrade Spillway", installed, Version),
	}
}
