// Fills the folders `release` with the real template and a placeholder for each archive, so that the tests compile no function.
const { execFileSync } = require('node:child_process');
const fs = require('node:fs');
const path = require('node:path');

const root = path.join(__dirname, '..', '..', '..', '..');
const release = path.join(__dirname, '..', 'release');

// The template takes half a minute, so it is kept until this script or the program that writes it changes.
const stampFile = path.join(release, 'stamp');
const stamp = execFileSync('go', ['list', '-export', '-f', '{{.BuildID}}', './infra'], { cwd: root }) + fs.readFileSync(__filename);
if (fs.existsSync(stampFile) && fs.readFileSync(stampFile, 'utf8') === stamp) {
  process.exit();
}

fs.rmSync(release, { recursive: true, force: true });
fs.mkdirSync(release);
for (const name of ['produce', 'consume', 'leader', 'compactor', 'sqs', 'provider']) {
  for (const arch of ['arm64', 'amd64']) {
    fs.writeFileSync(path.join(release, `${name}-${arch}-0.zip`), `${name} for ${arch}`);
  }
}
execFileSync('go', ['run', './infra', '-release', release], { cwd: root, stdio: ['ignore', 2, 2] });
for (const arch of ['arm64', 'amd64']) {
  const folder = path.join(__dirname, '..', '..', `functions-${arch}`, 'release');
  fs.rmSync(folder, { recursive: true, force: true });
  fs.mkdirSync(folder);
  for (const archive of fs.globSync(`*-${arch}-*.zip`, { cwd: release })) {
    fs.renameSync(path.join(release, archive), path.join(folder, archive));
  }
}
fs.writeFileSync(stampFile, stamp);
