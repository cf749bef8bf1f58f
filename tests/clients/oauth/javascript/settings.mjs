import assert from 'node:assert';
import { readFileSync } from 'node:fs';
import { importPKCS8 } from 'jose';

/**
 * Reads an environment variable that run.sh sets.
 *
 * @param {string} name
 */
export function setting(name) {
  const value = process.env[name];
  assert(value, `${name} is not set`);
  return value;
}

/**
 * The text of a private key.
 *
 * @param {string} name
 */
export const pem = (name) => readFileSync(`${setting('KEYS')}/${name}.key`, 'utf8');

/**
 * Imports a private key for signing with the given algorithm.
 *
 * @param {string} name
 * @param {string} [algorithm]
 */
export const key = (name, algorithm = 'ES256') => importPKCS8(pem(name), algorithm);
