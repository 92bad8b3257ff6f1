// Package bucketbackup ships the changes of a data folder to a bucket, and restores a folder from there.
//
// A Tracker collects the changed entries of the metadata store and the keys of changed objects. About once a second, a Shipper
// takes them as a cut: it uploads the new objects in bundles, and then appends the records to a log. An index says which bundle has
// each object. A snapshot has the records and that index, but no objects. It is read while the folder changes, so it is whole only
// together with the log from its beginning to the first cut after its end. Changes that even an idle server makes (Bookkeeping) wait
// for a cut that other changes cause.
//
// Each start of a server begins a generation, which names the position that it descends from. After a graceful stop or a restore
// it continues that log. After a crash, or after a Tracker has had to drop changes, it needs a snapshot first.
//
// Read generation.go for the log, upload.go and inventory.go for objects, lineage.go and register.go for descent, and restore.go.
//
// Invariants:
//   - A commit never waits for the bucket, and no deletion waits for the Shipper. Only compaction does, briefly (pace.go).
//   - The Tracker's memory is bounded.
//   - A restore point is a state that the metadata store had between two commits, with every object that it refers to and that
//     could be read. A restore reports any others.
//   - An object that a record needs leaves the index only when the server deletes it.
//   - A Shipper writes only below the random ID of its own generation, and each name only with one content. So it needs no
//     conditional write, and two of them cannot corrupt each other's files. It never reads a file.
//   - Only links decide which state is the newest. Clocks select a time, and say when the history ends.
//   - A Shipper deletes nothing while the backup has another branch, and never a file that a restore point within the history needs.
//   - The log has no gap: a file is written only after the one before it.
//
// Pitfalls:
//   - An object may be deleted between a cut and its upload. That cut is then no restore point, but the next one is, because it has
//     the commit that removed the last ref.
//   - Files that are missing at the end of a log cannot be told from a server that stopped earlier.
//   - The key that signs URLs is not shipped. A restored folder gets a new one.
package bucketbackup
