import * as path from 'node:path';

/** The Lambda functions of Spillway for amd64. */
export class Archives {
  /** The folder with an archive of each function. It is missing if the release was built only for another architecture. */
  public static readonly FOLDER = path.join(__dirname, '..', 'release');

  private constructor() {}
}
