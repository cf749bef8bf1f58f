//! Keys in PKCS #11 tokens: they are generated and used inside the token, and cannot be exported.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
};

use cryptoki::{
    context::{CInitializeArgs, CInitializeFlags, Pkcs11},
    error::{Error as Pkcs11Error, RvError},
    mechanism::Mechanism,
    object::{Attribute, AttributeType, KeyType, ObjectClass, ObjectHandle},
    session::{Session, UserType},
    slot::Slot,
    types::AuthPin,
};
use parking_lot::Mutex;
use pkcs8::{
    PrivateKeyInfoRef,
    der::{Decode, Encode, asn1::UintRef},
};
use rcgen::{PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm};
use rustls::{SignatureScheme, crypto::aws_lc_rs::default_provider};
use sec1::EcPrivateKey;
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use crate::{
    error::{KeyError, explain},
    passphrase::{self, Passphrase},
    uri::TokenUri,
};

/// The default PKCS #11 module: p11-kit, which proxies every token configured on the machine.
const EVERY_MODULE: &str = "libp11-kit.so.0";
/// The DER-encoded OID of the curve P-256 (RFC 5480 §2.1.1.1).
const P256: [u8; 10] = [0x06, 0x08, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 0x03, 0x01, 0x07];
/// The DER OCTET STRING header that precedes an uncompressed P-256 point in `CKA_EC_POINT`.
const POINT_HEADER: [u8; 2] = [0x04, 65];

/// The modules that this process has loaded. Each is initialised once in a process.
static MODULES: Mutex<BTreeMap<PathBuf, Pkcs11>> = Mutex::new(BTreeMap::new());

/// Each refused PIN with its token's serial number. They are not retried, because most tokens lock
/// after a few wrong attempts.
static REFUSED: Mutex<Vec<(String, Passphrase)>> = Mutex::new(Vec::new());

/// A P-256 key in a token. It signs by ECDSA with SHA-256.
pub struct TokenKey {
    uri: TokenUri,
    session: Mutex<LoggedIn>,
    point: Vec<u8>,
    spki: Vec<u8>,
}

/// A logged-in session for the key. The PIN is kept to log in again after the token reconnects.
struct LoggedIn {
    session: Session,
    pin: Option<Passphrase>,
    key: ObjectHandle,
}

impl TokenKey {
    /// Logs in to the PKCS #11 token, and finds the existing key that `uri` names.
    ///
    /// # Errors
    /// [`KeyError::Token`] says which part of the URI did not match.
    pub fn open(uri: &TokenUri) -> Result<Self, KeyError> {
        let (session, pin) = log_in(uri, None)?;
        Self::find(uri, session, pin)
    }

    /// Makes a key that cannot leave the token.
    ///
    /// # Errors
    /// As [`Self::open`], or the token has a key of that name.
    pub fn generate(uri: &TokenUri) -> Result<Self, KeyError> {
        let (session, pin) = log_in(uri, None)?;
        let names = new_names(uri, &session)?;
        let public = [
            vec![
                Attribute::Token(true),
                Attribute::Private(false),
                Attribute::Verify(true),
                Attribute::EcParams(P256.to_vec()),
            ],
            names.clone(),
        ]
        .concat();
        let private = [private_attributes(), names].concat();
        session
            .generate_key_pair(&Mechanism::EccKeyPairGen, &public, &private)
            .map_err(|error| unusable(uri, &error))?;
        Self::find(uri, session, pin)
    }

    /// Copies a key into the token, from where it cannot be read again.
    ///
    /// # Errors
    /// As [`Self::generate`]; some tokens take no keys from outside.
    pub fn import(uri: &TokenUri, pkcs8: &[u8]) -> Result<Self, KeyError> {
        let other_curve = || wrong(uri, "only P-256 keys can be moved to a PKCS #11 token");
        let pair = rcgen::KeyPair::try_from(pkcs8).map(Zeroizing::new);
        let pair = pair.map_err(|_| other_curve())?;
        let info = PrivateKeyInfoRef::from_der(pkcs8).map_err(crypto)?;
        let secret = EcPrivateKey::from_der(info.private_key.as_bytes());
        let secret = secret.map_err(|_| other_curve())?.private_key;
        if !pair.is_compatible(&PKCS_ECDSA_P256_SHA256) {
            return Err(other_curve());
        }
        let (session, pin) = log_in(uri, None)?;
        let names = new_names(uri, &session)?;
        let kind = |class| {
            vec![
                Attribute::Class(class),
                Attribute::KeyType(KeyType::EC),
                Attribute::EcParams(P256.to_vec()),
            ]
        };
        let public = [
            kind(ObjectClass::PUBLIC_KEY),
            vec![
                Attribute::Token(true),
                Attribute::Private(false),
                Attribute::Verify(true),
                Attribute::EcPoint([&POINT_HEADER, pair.der_bytes()].concat()),
            ],
            names.clone(),
        ]
        .concat();
        let private = [
            kind(ObjectClass::PRIVATE_KEY),
            private_attributes(),
            vec![Attribute::Value(secret.to_vec())],
            names,
        ]
        .concat();
        for object in [private, public] {
            session
                .create_object(&object)
                .map_err(|error| unusable(uri, &error))?;
        }
        Self::find(uri, session, pin)?.checked_against(&pair)
    }

    /// Finds the copy of a key that another tool has imported.
    ///
    /// # Errors
    /// As [`Self::open`], or the key in the token is a different one.
    pub fn open_copy(uri: &TokenUri, pkcs8: &[u8]) -> Result<Self, KeyError> {
        let pair = rcgen::KeyPair::try_from(pkcs8).map(Zeroizing::new);
        Self::open(uri)?.checked_against(&*pair.map_err(crypto)?)
    }

    /// Checks that the token signs with the key of `original`, whose file is about to be replaced.
    fn checked_against(self, original: &rcgen::KeyPair) -> Result<Self, KeyError> {
        let message = b"a key was moved";
        let signature = self.sign(message)?;
        if !is_signed_by(original.der_bytes(), message, &signature) {
            return Err(wrong(
                &self.uri,
                "the key in the PKCS #11 token does not match the key file, so the file was left \
                 unchanged",
            ));
        }
        Ok(self)
    }

    fn find(uri: &TokenUri, session: Session, pin: Option<Passphrase>) -> Result<Self, KeyError> {
        let key = private_key(uri, &session)?;
        let point = point_of(uri, &session, key)?;
        let mut found = Self {
            uri: uri.clone(),
            session: Mutex::new(LoggedIn { session, pin, key }),
            point,
            spki: Vec::new(),
        };
        found.spki = found.subject_public_key_info();
        Ok(found)
    }

    /// The URI of the key.
    #[must_use]
    pub const fn uri(&self) -> &TokenUri {
        &self.uri
    }

    /// The public half: SubjectPublicKeyInfo, DER.
    #[must_use]
    pub fn spki(&self) -> &[u8] {
        &self.spki
    }

    /// Signs with ECDSA and SHA-256, in DER. Logs in again if the token has lost the session.
    ///
    /// # Errors
    /// The token does not sign.
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, KeyError> {
        let digest = Sha256::digest(message);
        let mut open = self.session.lock();
        let sign = |open: &LoggedIn| open.session.sign(&Mechanism::Ecdsa, open.key, &digest);
        let signature = match sign(&open) {
            Err(error) if lost_session(&error) => {
                let (session, pin) = log_in(&self.uri, open.pin.clone())?;
                let key = private_key(&self.uri, &session)?;
                *open = LoggedIn { session, pin, key };
                sign(&open)
            }
            signed => signed,
        };
        let signature = signature.map_err(|error| unusable(&self.uri, &error))?;
        in_der(&signature).map_err(crypto)
    }
}

impl PublicKeyData for TokenKey {
    fn der_bytes(&self) -> &[u8] {
        &self.point
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenKey({})", self.uri)
    }
}

/// Converts a raw `r || s` ECDSA signature to the DER form of X.509 and TLS (RFC 3279 §2.2.3).
fn in_der(signature: &[u8]) -> pkcs8::der::Result<Vec<u8>> {
    let (r, s) = signature.split_at(signature.len() / 2);
    let numbers = [UintRef::new(r)?.to_der()?, UintRef::new(s)?.to_der()?].concat();
    pkcs8::der::asn1::AnyRef::new(pkcs8::der::Tag::Sequence, &numbers)?.to_der()
}

fn is_signed_by(point: &[u8], message: &[u8], signature: &[u8]) -> bool {
    let algorithms = default_provider().signature_verification_algorithms;
    let mapped = algorithms.mapping.iter();
    (mapped.filter(|(scheme, _)| *scheme == SignatureScheme::ECDSA_NISTP256_SHA256))
        .flat_map(|(_, algorithms)| algorithms.iter())
        .any(|algorithm| {
            algorithm
                .verify_signature(point, message, signature)
                .is_ok()
        })
}

fn private_attributes() -> Vec<Attribute> {
    vec![
        Attribute::Token(true),
        Attribute::Private(true),
        Attribute::Sensitive(true),
        Attribute::Extractable(false),
        Attribute::Sign(true),
    ]
}

/// The label and id attributes for a new key pair. Fails if the label is missing or taken.
fn new_names(uri: &TokenUri, session: &Session) -> Result<Vec<Attribute>, KeyError> {
    let Some(label) = &uri.object else {
        return Err(wrong(
            uri,
            "the PKCS #11 URI does not name the new key: add `object=NAME`",
        ));
    };
    let label = Attribute::Label(label.as_bytes().to_vec());
    let found = session.find_objects(&[Attribute::Class(ObjectClass::PRIVATE_KEY), label.clone()]);
    if !found.map_err(|error| unusable(uri, &error))?.is_empty() {
        return Err(wrong(
            uri,
            "the PKCS #11 token already has a key with this name: choose another `object=`, or \
             use that key with --key-exists",
        ));
    }
    let mut id = uri.id.clone().unwrap_or_default();
    if id.is_empty() {
        id.resize(16, 0);
        getrandom::fill(&mut id).map_err(crypto)?;
    }
    Ok(vec![label, Attribute::Id(id)])
}

fn private_key(uri: &TokenUri, session: &Session) -> Result<ObjectHandle, KeyError> {
    let mut template = vec![
        Attribute::Class(ObjectClass::PRIVATE_KEY),
        Attribute::KeyType(KeyType::EC),
    ];
    if let Some(label) = &uri.object {
        template.push(Attribute::Label(label.as_bytes().to_vec()));
    }
    if let Some(id) = &uri.id {
        template.push(Attribute::Id(id.clone()));
    }
    let found = session
        .find_objects(&template)
        .map_err(|error| unusable(uri, &error))?;
    match found[..] {
        [key] => Ok(key),
        [] => Err(wrong(
            uri,
            "the PKCS #11 token has no P-256 private key that matches the URI",
        )),
        _ => Err(wrong(
            uri,
            "several keys in the PKCS #11 token match: add `id=` to the URI",
        )),
    }
}

/// The public point of a private key, which most tokens keep with the public half.
fn point_of(uri: &TokenUri, session: &Session, key: ObjectHandle) -> Result<Vec<u8>, KeyError> {
    let read = |object, what| {
        let found = session.get_attributes(object, &[what]).unwrap_or_default();
        found.into_iter().next()
    };
    let names: Vec<Attribute> = [AttributeType::Id, AttributeType::Label]
        .into_iter()
        .filter_map(|what| read(key, what))
        .filter(|name| !matches!(name, Attribute::Id(id) if id.is_empty()))
        .collect();
    let mut halves = vec![key];
    for name in names {
        let public = [Attribute::Class(ObjectClass::PUBLIC_KEY), name];
        halves.extend(session.find_objects(&public).unwrap_or_default());
    }
    let point = halves.into_iter().find_map(|half| {
        let Some(Attribute::EcPoint(point)) = read(half, AttributeType::EcPoint) else {
            return None;
        };
        raw_point(&point).map(<[u8]>::to_vec)
    });
    point.ok_or_else(|| {
        wrong(
            uri,
            "the key's public half is missing from the PKCS #11 token, or is not a P-256 key: \
             store both the private and the public key of a P-256 pair in the token",
        )
    })
}

/// The 65 bytes of a P-256 point, which a token returns either raw or in a DER octet string.
fn raw_point(point: &[u8]) -> Option<&[u8]> {
    match point.len() {
        65 => Some(point),
        67 => point.strip_prefix(&POINT_HEADER),
        _ => None,
    }
}

/// Opens a session in the token of the URI, and logs in.
fn log_in(
    uri: &TokenUri,
    pin: Option<Passphrase>,
) -> Result<(Session, Option<Passphrase>), KeyError> {
    let unusable = |error| unusable(uri, &error);
    let module = module(uri)?;
    let slot = slot(uri, &module)?;
    let about = module.get_token_info(slot).map_err(unusable)?;
    let session = module.open_rw_session(slot).map_err(unusable)?;
    if !about.login_required() {
        return Ok((session, None));
    }
    // Skip the login if this process has already logged in to the token, for another key.
    let state = session
        .get_session_info()
        .map_err(unusable)?
        .session_state();
    if matches!(state, cryptoki::session::SessionState::RwUser) {
        return Ok((session, pin));
    }
    let pin = if about.protected_authentication_path() {
        None
    } else {
        // Read the PIN file again, because the PIN may have changed.
        let given = passphrase::pin(about.label(), uri.pin_source.as_deref(), pin.is_none());
        match (given, pin) {
            (Ok(given), _) => Some(given),
            (Err(_), Some(pin)) => Some(pin),
            (Err(error), None) => return Err(error),
        }
    };
    let is_refused = |pin: &Passphrase| {
        let refused = REFUSED.lock();
        (refused.iter()).any(|(token, known)| token == about.serial_number() && known == pin)
    };
    if pin.as_ref().is_some_and(is_refused) {
        return Err(wrong(
            uri,
            "the PKCS #11 token has already refused this PIN, and would lock after a few more \
             attempts: correct the PIN",
        ));
    }
    let given = pin.as_ref().map(|pin| AuthPin::from(pin.as_str()));
    match session.login(UserType::User, given.as_ref()) {
        Ok(()) | Err(Pkcs11Error::Pkcs11(RvError::UserAlreadyLoggedIn, _)) => Ok((session, pin)),
        Err(error) => {
            if let Pkcs11Error::Pkcs11(RvError::PinIncorrect, _) = &error
                && let Some(pin) = pin
            {
                let token = about.serial_number().to_owned();
                REFUSED.lock().push((token, pin));
            }
            Err(unusable(error))
        }
    }
}

fn module(uri: &TokenUri) -> Result<Pkcs11, KeyError> {
    let path = uri.module.as_deref().unwrap_or(Path::new(EVERY_MODULE));
    let mut modules = MODULES.lock();
    if let Some(module) = modules.get(path) {
        return Ok(module.clone());
    }
    let failed = |error: Pkcs11Error| {
        let path = path.display();
        let why = match (&error, &uri.module) {
            (Pkcs11Error::LibraryLoading(_), None) => format!(
                "`{path}` does not exist: install p11-kit, or name the token's own library in the \
                 URI: `?module-path=/…`"
            ),
            _ => format!(
                "the PKCS #11 library `{path}` cannot be loaded ({})",
                explain(&error)
            ),
        };
        wrong(uri, &why)
    };
    let module = Pkcs11::new(path).map_err(failed)?;
    let started = module.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK));
    match started {
        Ok(()) | Err(Pkcs11Error::Pkcs11(RvError::CryptokiAlreadyInitialized, _)) => {}
        Err(error) => return Err(failed(error)),
    }
    modules.insert(path.to_owned(), module.clone());
    Ok(module)
}

fn slot(uri: &TokenUri, module: &Pkcs11) -> Result<Slot, KeyError> {
    let slots = module.get_slots_with_initialized_token();
    let slots = slots.map_err(|error| unusable(uri, &error))?;
    let mut fitting = Vec::new();
    let mut labels = Vec::new();
    for slot in slots {
        // Another token that is broken or unplugged must not hide the requested one.
        let Ok(token) = module.get_token_info(slot) else {
            continue;
        };
        let is = |wanted: &Option<String>, found: &str| {
            wanted.as_deref().is_none_or(|wanted| wanted == found)
        };
        if is(&uri.token, token.label())
            && is(&uri.manufacturer, token.manufacturer_id())
            && is(&uri.model, token.model())
            && is(&uri.serial, token.serial_number())
            && uri.slot.is_none_or(|wanted| wanted == slot.id())
        {
            fitting.push(slot);
        }
        labels.push(format!("`{}`", token.label()));
    }
    match fitting[..] {
        [slot] => Ok(slot),
        [] if labels.is_empty() => Err(wrong(
            uri,
            "no PKCS #11 token was found: plug it in, start its service, or check its access \
             permissions",
        )),
        [] => Err(wrong(
            uri,
            &format!(
                "no PKCS #11 token matches the URI; the available tokens are {}",
                labels.join(", ")
            ),
        )),
        _ => Err(wrong(
            uri,
            "several PKCS #11 tokens match the URI: add `serial=`",
        )),
    }
}

/// Whether the token forgot the session: it was unplugged, or its service started again.
fn lost_session(error: &Pkcs11Error) -> bool {
    let Pkcs11Error::Pkcs11(code, _) = error else {
        return false;
    };
    matches!(
        code,
        RvError::SessionHandleInvalid
            | RvError::SessionClosed
            | RvError::UserNotLoggedIn
            | RvError::KeyHandleInvalid
            | RvError::ObjectHandleInvalid
            | RvError::DeviceRemoved
            | RvError::DeviceError
            | RvError::TokenNotPresent
    )
}

fn unusable(uri: &TokenUri, error: &Pkcs11Error) -> KeyError {
    wrong(uri, &explain(error))
}

fn wrong(uri: &TokenUri, why: &str) -> KeyError {
    KeyError::Token {
        uri: uri.to_string(),
        why: why.to_owned(),
    }
}

fn crypto(error: impl fmt::Display) -> KeyError {
    KeyError::Crypto(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_raw_point_may_begin_like_a_der_header() {
        let raw = [&POINT_HEADER[..], &[7; 63]].concat();
        let wrapped = [&POINT_HEADER[..], &raw].concat();
        assert_eq!(raw_point(&raw), Some(&raw[..]));
        assert_eq!(raw_point(&wrapped), Some(&raw[..]));
    }
}
