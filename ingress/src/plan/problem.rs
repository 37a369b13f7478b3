//! What is wrong with an Ingress, as its Warning events report it.

/// One Warning event.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Problem {
    pub reason: Reason,
    pub message: String,
    /// The length of the message without its effect.
    cause_length: usize,
}

impl Problem {
    /// Appends what the problem means for the requests of an Ingress.
    #[must_use]
    pub fn with_effect(self, effect: &str) -> Self {
        Self { message: format!("{}; {effect}", self.message), ..self }
    }

    /// The message without what [`Self::with_effect`] has added.
    pub fn cause(&self) -> &str {
        self.message.get(..self.cause_length).unwrap_or(&self.message)
    }
}

/// The `reason` of an event. Those that stop traffic come first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Reason {
    RequestsRefused,
    TooLarge,
    PortInUse,
    Conflict,
    InvalidPath,
    InvalidBackend,
    InvalidCertificate,
    SecretNotCopied,
    InvalidAnnotation,
    UnsupportedAnnotation,
    UnsupportedParameters,
}

impl Reason {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::RequestsRefused => "RequestsRefused",
            Self::TooLarge => "TooLarge",
            Self::PortInUse => "PortInUse",
            Self::Conflict => "Conflict",
            Self::InvalidPath => "InvalidPath",
            Self::InvalidBackend => "InvalidBackend",
            Self::InvalidCertificate => "InvalidCertificate",
            Self::SecretNotCopied => "SecretNotCopied",
            Self::InvalidAnnotation => "InvalidAnnotation",
            Self::UnsupportedAnnotation => "UnsupportedAnnotation",
            Self::UnsupportedParameters => "UnsupportedParameters",
        }
    }

    /// Whether the Ingress still serves all its requests, so that `cox status` need not list it.
    pub fn is_minor(self) -> bool {
        self >= Self::InvalidAnnotation
    }

    pub fn problem(self, message: String) -> Problem {
        Problem { reason: self, cause_length: message.len(), message }
    }
}
