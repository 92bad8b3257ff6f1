// Package bucketbackup ships the changes of a data folder to a bucket, and restores a folder from there.
//
// A Tracker collects the changed entries of the metadata store and the keys of changed objects. About once a second, a Shipper
// takes them as a cut, and appends the cut to a log in the bucket. A generation is one unbroken log with its snapshots. Each
// start of a server begins one, and so does a Tracker that has had to drop changes. A snapshot is read while the folder changes,
// so it is whole only together with the log from its beginning to the first cut after its end.
// Changes that even an idle server makes (Bookkeeping) wait for a cut that other changes cause.
//
// Invariants:
//   - A commit never waits for the bucket, and no deletion waits for the Shipper. The Tracker's memory is bounded.
//   - A restore point is a state that the metadata store had between two commits, with every object that it refers to.
//   - A Shipper writes only below the random ID of its own generation, and each name only with one content. So it needs no
//     conditional write, and two of them cannot corrupt each other's files.
//   - A Shipper deletes only generations that its folder has written or was restored from, and never a file that a restore
//     point within the history needs.
//   - The log has no gap: a file is written only after the one before it.
//
// Pitfalls:
//   - An object may be deleted between a cut and its upload. That cut is then no restore point, but the next one is, because it
//     has the commit that removed the last ref.
//   - Files that are missing at the end of a log cannot be told from a server that stopped earlier.
//   - The key that signs URLs is not shipped. A restored folder gets a new one.
package bucketbackup
