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
        // The serial number and the signature algorithm precede the issuer, and the validity follows it.
        let issuer = fields.nth(2)?;
        let subject = fields.nth(1)?;
        Some(Self { signed_part: signed_part.encoded, issuer, subject, public_key_info: fields.next()? })
    }

    /// Returns the byte of the certificate that holds `cA` in the basic constraints, if there is one.
    pub(super) fn ca_flag(&self) -> Option<&'a u8> {
        const EXTENSIONS_TAG: u8 = 0xa3;
        const BASIC_CONSTRAINTS_OID: &[u8] = &[0x55, 0x1d, 0x13];
        const BOOLEAN_TAG: u8 = 0x01;
        let extensions = elements(elements(self.signed_part).next()?.contents)
            .find(|field| field.encoded.starts_with(&[EXTENSIONS_TAG]))?;
        let constraints = elements(elements(extensions.contents).next()?.contents).find_map(|extension| {
            let mut parts = elements(extension.contents);
            if parts.next()?.contents == BASIC_CONSTRAINTS_OID { parts.last() } else { None }
        })?;
        match elements(constraints.contents).next()?.contents {
            [BOOLEAN_TAG, 1, flag, ..] => Some(flag),
            _ => None,
        }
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

#[cfg(test)]
mod tests {
    use rcgen::PublicKeyData as _;

    use super::*;

    #[test]
    fn reads_a_certificate_and_survives_any_damage() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut params = rcgen::CertificateParams::new(["a".to_owned()]).expect("a valid name");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(1));
        let certificate = params.self_signed(&key).expect("a certificate");
        let certificate = certificate.der();
        let fields = CertificateFields::parse(certificate).expect("a valid certificate");
        assert_eq!(fields.issuer, fields.subject);
        assert_eq!(fields.public_key_info, key.subject_public_key_info());
        assert_eq!(fields.rsa_key_bits(), None);
        assert_eq!(fields.ca_flag(), Some(&0xff));
        for index in 0..certificate.len() {
            assert!(CertificateFields::parse(&certificate[..index]).is_none());
            for byte in [0, 1, 0x7f, 0x80, 0x83, 0xff] {
                let mut damaged = certificate.to_vec();
                damaged[index] = byte;
                if let Some(fields) = CertificateFields::parse(&damaged) {
                    fields.rsa_key_bits();
                    fields.ca_flag();
                }
            }
        }
    }
}
