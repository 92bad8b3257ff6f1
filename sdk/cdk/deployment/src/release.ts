// Reads the folders `release`, which tools/release fills: this package's has the template, and each architecture has a package for its archives.
import * as fs from 'node:fs';
import * as os from 'node:os';
import * as path from 'node:path';
import { Asset } from 'aws-cdk-lib/aws-s3-assets';
import { CfnInclude } from 'aws-cdk-lib/cloudformation-include';
import { Construct } from 'constructs';
import * as amd64 from 'spillway-cdk-functions-amd64';
import * as arm64 from 'spillway-cdk-functions-arm64';
import { JsonObject, Template } from './template';

const ARCHIVE_FOLDERS: Record<string, string> = { arm64: arm64.Archives.FOLDER, amd64: amd64.Archives.FOLDER };

export function readTemplate(): Template {
  const file = path.join(__dirname, '..', 'release', 'template.json');
  if (!fs.existsSync(file)) {
    throw new Error('this copy of spillway-cdk-deployment has no template: install the packages that `make release ARTIFACTS=cdk` builds');
  }
  return JSON.parse(fs.readFileSync(file, 'utf8'));
}

/** Makes an asset of each archive for one architecture, points the template's mapping at them, and returns their bucket. */
export function addArchives(scope: Construct, template: Template, arch: string): string {
  const row = template.Mappings.Archives[arch];
  const assets = Object.keys(row)
    .filter((name) => row[name].endsWith('.zip'))
    .map((name) => {
      const asset = new Asset(scope, name, { path: path.join(ARCHIVE_FOLDERS[arch], row[name]), displayName: `${scope.node.path}/${name}` });
      row[name] = asset.s3ObjectKey;
      return asset;
    });
  return assets[0].s3BucketName;
}

/** Includes a template that is in memory. CfnInclude takes only a file. */
export function include(scope: Construct, id: string, template: Record<string, Record<string, JsonObject>>): CfnInclude {
  const folder = fs.mkdtempSync(path.join(os.tmpdir(), 'spillway-'));
  try {
    const templateFile = path.join(folder, 'template.json');
    fs.writeFileSync(templateFile, JSON.stringify(template));
    return new CfnInclude(scope, id, { templateFile, preserveLogicalIds: false });
  } finally {
    fs.rmSync(folder, { recursive: true });
  }
}
