//! Certification path validation (RFC 5280, section 6) with AWS-LC's `X509_verify_cert`: signatures, the CA
//! flag and `keyCertSign` of every issuer, path length, name constraints, policies and critical extensions.
//!
//! rustls's own validator is not used, because it rejects X.509 version 1 and treats every trusted
//! certificate as a CA. Dates, key strength, purposes and revocation are checked in `trust.rs`.
//!
//! Invariants: only this module and `stores/aws_lc.rs` call C. A [`AwsLcCertificate`] never changes after [`AwsLcCertificate::new`].
//! AWS-LC's error queue, which aws-lc-rs shares, is empty when a function returns.

use std::ffi::{CStr, c_int, c_long, c_ulong};
use std::ptr::{self, NonNull};

use aws_lc_sys as sys;

/// Maximum number of certificates between a leaf and its trust anchor.
const DEPTH_MAX: c_int = 8;

/// A certificate as AWS-LC has parsed it.
#[derive(Debug)]
pub(super) struct AwsLcCertificate(NonNull<sys::X509>);

// SAFETY: the certificate is only read, and its reference count is atomic. The only state that AWS-LC fills
// in lazily is the cache of the certificate's extensions. `new` fills that cache, and it is also protected by
// a lock.
unsafe impl Send for AwsLcCertificate {}
// SAFETY: as for `Send`.
unsafe impl Sync for AwsLcCertificate {}

/// Why there is no valid path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PathError(c_int);

impl PathError {
    pub(super) fn is_unknown_issuer(self) -> bool {
        matches!(
            self.0,
            sys::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT
                | sys::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
                | sys::X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT
                | sys::X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN
        )
    }

    pub(super) fn is_bad_signature(self) -> bool {
        self.0 == sys::X509_V_ERR_CERT_SIGNATURE_FAILURE
    }

    /// Returns AWS-LC's description of the error.
    pub(super) fn text(self) -> String {
        // SAFETY: for any code the function returns a static string that ends with NUL.
        unsafe { CStr::from_ptr(sys::X509_verify_cert_error_string(self.0.into())) }
            .to_string_lossy()
            .into_owned()
    }
}

impl AwsLcCertificate {
    /// Parses `der`. Returns `None` unless it is exactly one certificate.
    pub(super) fn new(der: &[u8]) -> Option<Self> {
        let (mut cursor, length) = (der.as_ptr(), c_long::try_from(der.len()).ok()?);
        // SAFETY: `cursor` points to `length` readable bytes, which the function copies. The result is either
        // null or a certificate that we own and must free.
        let parsed = NonNull::new(clear_error_queue(unsafe {
            sys::d2i_X509(ptr::null_mut(), &raw mut cursor, length)
        }))
        .map(Self)?;
        parsed.flags();
        (cursor == der.as_ptr_range().end).then_some(parsed)
    }

    /// Takes ownership of a certificate. Returns `None` for null.
    ///
    /// # Safety
    /// The caller must own the certificate, and must not use the pointer again.
    pub(super) unsafe fn from_owned(certificate: *mut sys::X509) -> Option<Self> {
        let parsed = NonNull::new(certificate).map(Self)?;
        parsed.flags();
        Some(parsed)
    }

    pub(super) fn as_ptr(&self) -> *const sys::X509 {
        self.0.as_ptr()
    }

    pub(super) fn to_der(&self) -> Option<Vec<u8>> {
        let mut der = ptr::null_mut();
        // SAFETY: the certificate is valid. On success, `der` points to `length` bytes that we own and free.
        clear_error_queue(unsafe {
            let length = usize::try_from(sys::i2d_X509(self.0.as_ptr(), &raw mut der)).ok();
            let copy = length
                .filter(|_| !der.is_null())
                .map(|length| std::slice::from_raw_parts(der, length).to_vec());
            sys::OPENSSL_free(der.cast());
            copy
        })
    }

    fn flags(&self) -> u32 {
        // SAFETY: `self` owns a valid certificate.
        clear_error_queue(unsafe { sys::X509_get_extension_flags(self.0.as_ptr()) })
    }

    /// Returns whether this certificate may sign others. It must have the CA flag, and `keyCertSign` if it
    /// lists key usages. A self-signed version 1 certificate also qualifies, since it has no extensions.
    pub(super) fn is_ca(&self) -> bool {
        // SAFETY: `self` owns a valid certificate.
        clear_error_queue(unsafe { sys::X509_check_ca(self.0.as_ptr()) }) == 1
    }

    /// Whether every extension is well-formed, and every critical one known.
    pub(super) fn has_valid_extensions(&self) -> bool {
        self.flags() & (sys::EXFLAG_INVALID | sys::EXFLAG_CRITICAL).cast_unsigned() == 0
    }

    /// Returns whether this certificate's issuer name is the subject of `other`.
    pub(super) fn issuer_name_matches(&self, other: &Self) -> bool {
        // SAFETY: both certificates are valid, and the names are borrowed from them for this call.
        let order = unsafe {
            sys::X509_NAME_cmp(
                sys::X509_get_issuer_name(self.0.as_ptr()),
                sys::X509_get_subject_name(other.0.as_ptr()),
            )
        };
        clear_error_queue(order) == 0
    }

    /// Returns whether this certificate was signed with the key of `issuer`.
    pub(super) fn is_signed_by(&self, issuer: &Self) -> bool {
        // SAFETY: both certificates are valid. The key is borrowed from `issuer`, and is not used if it is null.
        clear_error_queue(unsafe {
            let key = sys::X509_get0_pubkey(issuer.0.as_ptr());
            !key.is_null() && sys::X509_verify(self.0.as_ptr(), key) == 1
        })
    }

    /// Validates a path from this certificate to `anchor`, ignoring validity dates. Returns the indexes in
    /// `intermediates` of the certificates between the two, starting with the leaf's issuer.
    pub(super) fn path_to(&self, anchor: &Self, intermediates: &[&Self]) -> Result<Vec<usize>, PathError> {
        let unspecified_error = PathError(sys::X509_V_ERR_UNSPECIFIED);
        let (trusted, untrusted) = (
            Stack::from_certificates(&[anchor]).ok_or(unspecified_error)?,
            Stack::from_certificates(intermediates).ok_or(unspecified_error)?,
        );
        // SAFETY: both constructors take no arguments, and both destructors accept null.
        let context = unsafe { Context { store: sys::X509_STORE_new(), context: sys::X509_STORE_CTX_new() } };
        if context.store.is_null() || context.context.is_null() {
            return Err(clear_error_queue(unspecified_error));
        }
        let flags =
            sys::X509_V_FLAG_PARTIAL_CHAIN | sys::X509_V_FLAG_POLICY_CHECK | sys::X509_V_FLAG_NO_CHECK_TIME;
        let raw = context.context;
        // SAFETY: `raw` is valid. It borrows the store, the stacks and their certificates, all of which outlive
        // it: `context` is declared last and dropped first. The chain is borrowed from it and read within bounds.
        clear_error_queue(unsafe {
            if sys::X509_STORE_CTX_init(raw, context.store, self.0.as_ptr(), untrusted.0.cast()) != 1 {
                return Err(clear_error_queue(unspecified_error));
            }
            sys::X509_STORE_CTX_set0_trusted_stack(raw, trusted.0.cast());
            sys::X509_STORE_CTX_set_flags(raw, c_ulong::from(flags.cast_unsigned()));
            sys::X509_STORE_CTX_set_depth(raw, DEPTH_MAX);
            // Never check the common name against name constraints. A client's common name is not a host
            // name, and a server's common name is not used as a host name if there are name constraints.
            let host_flags = sys::X509_CHECK_FLAG_NEVER_CHECK_SUBJECT.cast_unsigned();
            sys::X509_VERIFY_PARAM_set_hostflags(sys::X509_STORE_CTX_get0_param(raw), host_flags);
            if sys::X509_verify_cert(raw) == 1 {
                let chain = sys::X509_STORE_CTX_get0_chain(raw).cast::<sys::OPENSSL_STACK>();
                let intermediate_range = 1..sys::OPENSSL_sk_num(chain).saturating_sub(1);
                let certificates =
                    intermediate_range.map(|at| sys::OPENSSL_sk_value(chain, at).cast::<sys::X509>());
                let index = |certificate| intermediates.iter().position(|one| one.0.as_ptr() == certificate);
                certificates.map(index).collect::<Option<_>>().ok_or(unspecified_error)
            } else {
                Err(PathError(sys::X509_STORE_CTX_get_error(raw)))
            }
        })
    }
}

impl Drop for AwsLcCertificate {
    fn drop(&mut self) {
        // SAFETY: `self` owns this reference.
        unsafe { sys::X509_free(self.0.as_ptr()) }
    }
}

/// A list that borrows certificates.
pub(super) struct Stack(pub(super) *mut sys::OPENSSL_STACK);

impl Stack {
    pub(super) fn from_certificates(certificates: &[&AwsLcCertificate]) -> Option<Self> {
        // SAFETY: takes no arguments.
        let stack = Self(unsafe { sys::OPENSSL_sk_new_null() });
        // SAFETY: called only when the stack is not null. The function stores the pointer and does not
        // dereference it.
        let push =
            |one: &&AwsLcCertificate| unsafe { sys::OPENSSL_sk_push(stack.0, one.0.as_ptr().cast()) } != 0;
        clear_error_queue(!stack.0.is_null() && certificates.iter().all(push)).then_some(stack)
    }
}

impl Drop for Stack {
    fn drop(&mut self) {
        // SAFETY: `self` owns the stack, which may be null. Its elements are not freed.
        unsafe { sys::OPENSSL_sk_free(self.0) }
    }
}

/// The state of one validation, and the empty store that it needs.
struct Context {
    store: *mut sys::X509_STORE,
    context: *mut sys::X509_STORE_CTX,
}

impl Drop for Context {
    fn drop(&mut self) {
        // SAFETY: `self` owns both, and either may be null. The context borrows the store, so it is freed
        // first.
        unsafe {
            sys::X509_STORE_CTX_free(self.context);
            sys::X509_STORE_free(self.store);
        }
    }
}

/// Empties this thread's error queue, and returns its argument.
pub(super) fn clear_error_queue<T>(result: T) -> T {
    // SAFETY: takes no arguments, and touches this thread's state only.
    unsafe { sys::ERR_clear_error() };
    result
}
