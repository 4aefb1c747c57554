//! Reads the few fields of an X.509 certificate that webpki does not expose. Verifies nothing.

/// A DER element (ITU-T X.690, section 8.1).
struct Element<'a> {
    /// The tag, the length and the contents.
    encoded: &'a [u8],
    contents: &'a [u8],
}

/// Returns the consecutive elements of `input`, up to the first malformed one.
fn elements(mut input: &[u8]) -> impl Iterator<Item = Element<'_>> {
    std::iter::from_fn(move || {
        let (&[_tag, first_len_byte], rest) = input.split_first_chunk()?;
        let (len, rest) = match first_len_byte {
            0..=0x7f => (usize::from(first_len_byte), rest),
            0x81..=0x83 => {
                let (len_bytes, rest) = rest.split_at_checked(usize::from(first_len_byte & 0x7f))?;
                (len_bytes.iter().fold(0, |len, byte| len << 8 | usize::from(*byte)), rest)
            }
            _ => return None,
        };
        let (contents, rest) = rest.split_at_checked(len)?;
        let encoded = &input[..input.len() - rest.len()];
        input = rest;
        Some(Element { encoded, contents })
    })
}

/// Encoded fields of a certificate of any version (RFC 5280, section 4.1).
pub(super) struct CertificateFields<'a> {
    /// The `TBSCertificate`, which is the message that the issuer signed.
    pub(super) signed_part: &'a [u8],
    pub(super) issuer: &'a [u8],
    validity: &'a [u8],
    is_version_1: bool,
    pub(super) subject: &'a [u8],
    pub(super) public_key_info: &'a [u8],
}

impl<'a> CertificateFields<'a> {
    pub(super) fn parse(certificate: &'a [u8]) -> Option<Self> {
        const VERSION_TAG: u8 = 0xa0;
        let signed_part = elements(elements(certificate).next()?.contents).next()?;
        let mut fields = elements(signed_part.contents)
            .map(|field| field.encoded)
            .skip_while(|field| field.starts_with(&[VERSION_TAG]));
        Some(Self {
            signed_part: signed_part.encoded,
            // The serial number and the signature algorithm precede the issuer.
            issuer: fields.nth(2)?,
            validity: fields.next()?,
            is_version_1: !signed_part.contents.starts_with(&[VERSION_TAG]),
            subject: fields.next()?,
            public_key_info: fields.next()?,
        })
    }

    /// Returns the contents of the value of the extension `oid`.
    fn extension(&self, oid: &[u8]) -> Option<&'a [u8]> {
        const EXTENSIONS_TAG: u8 = 0xa3;
        let extensions = elements(elements(self.signed_part).next()?.contents)
            .find(|field| field.encoded.starts_with(&[EXTENSIONS_TAG]))?;
        let value = elements(elements(extensions.contents).next()?.contents).find_map(|extension| {
            let mut parts = elements(extension.contents);
            if parts.next()?.contents == oid { parts.last() } else { None }
        })?;
        Some(elements(value.contents).next()?.contents)
    }

    /// Returns the byte of the certificate that holds `cA` in the basic constraints, if there is one.
    pub(super) fn ca_flag(&self) -> Option<&'a u8> {
        const BASIC_CONSTRAINTS_OID: &[u8] = &[0x55, 0x1d, 0x13];
        const BOOLEAN_TAG: u8 = 0x01;
        match self.extension(BASIC_CONSTRAINTS_OID)? {
            [BOOLEAN_TAG, 1, flag, ..] => Some(flag),
            _ => None,
        }
    }

    /// Returns whether a trusted certificate may sign others. Version 1 cannot say so, and Go and OpenSSL accept
    /// such a root.
    pub(super) fn is_authority(&self) -> bool {
        const KEY_USAGE_OID: &[u8] = &[0x55, 0x1d, 0x0f];
        const KEY_CERT_SIGN: u8 = 0x04;
        if self.is_version_1 {
            return self.issuer == self.subject;
        }
        let usage = self.extension(KEY_USAGE_OID).and_then(|bits| bits.get(1));
        self.ca_flag().is_some_and(|flag| *flag != 0) && usage.is_none_or(|usage| usage & KEY_CERT_SIGN != 0)
    }

    /// Returns whether the validity period includes `time`, which has the form `YYYYMMDDHHMMSSZ`.
    pub(super) fn is_valid_at(&self, time: &[u8]) -> bool {
        const UTC_TIME_TAG: u8 = 0x17;
        let with_century = |time: Element<'_>| match time.encoded {
            [UTC_TIME_TAG, _, b'0'..=b'4', ..] => [b"20", time.contents].concat(),
            [UTC_TIME_TAG, ..] => [b"19", time.contents].concat(),
            _ => time.contents.to_vec(),
        };
        let mut bounds =
            elements(self.validity).flat_map(|period| elements(period.contents)).map(with_century);
        bounds.next().is_some_and(|start| *start <= *time) && bounds.next().is_some_and(|end| *time <= *end)
    }

    /// Returns the size of the certificate's key, if that is an RSA key.
    pub(super) fn rsa_key_bits(&self) -> Option<usize> {
        let mut key_info = elements(elements(self.public_key_info).next()?.contents);
        if key_info.next()?.contents != &*rustls_pki_types::alg_id::RSA_ENCRYPTION {
            return None;
        }
        // A bit string starts with its number of unused bits.
        let key = key_info.next()?.contents.get(1..)?;
        let modulus = elements(elements(key).next()?.contents).next()?.contents;
        let start = modulus.iter().position(|byte| *byte != 0)?;
        Some((modulus.len() - start) * 8 - modulus[start].leading_zeros() as usize)
    }
}
