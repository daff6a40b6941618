# Turns src/edwards.rs of curve25519-dalek 5.1.1 into a group of the same order that costs next to nothing: each
# point is kept and written as its exponent, the number by which the base point was multiplied. Whatever holds in
# one group holds in the other, so signing and verifying go the same ways; only there is no secret, and no point outside
# the group. For scripts/simulate --exponents alone.

s/^        let (is_valid_y_coord, X, Y, Z) = decompress::step_1(self);/        return Option::from(Scalar::from_canonical_bytes(self.0)).map(EdwardsPoint::of);\n&/
s/^        let repr = CompressedEdwardsY(\*bytes);/        return Scalar::from_canonical_bytes(*bytes).map(EdwardsPoint::of);\n&/
s/self\.to_affine()\.compress()/CompressedEdwardsY(self.exponent().to_bytes())/
s/^        let mut zs: \[_; N\]/        return core::array::from_fn(|i| inputs[i].compress());\n&/
s/^        let mut zs = inputs/        return inputs.iter().map(Self::compress).collect();\n&/
s/^        (&self\.X \* &other\.Z)/        return self.exponent().ct_eq(\&other.exponent());\n&/

s/self\.as_projective()\.double()\.as_extended()/self + self/
s/(self + &other\.as_projective_niels())\.as_extended()/EdwardsPoint::of(self.exponent() + other.exponent())/
s/(self - &other\.as_projective_niels())\.as_extended()/EdwardsPoint::of(self.exponent() - other.exponent())/
s/^            X: -(&self\.X),/            X: EdwardsPoint::of(-self.exponent()).X,/
s/^            T: -(&self\.T),/            T: FieldElement::ZERO,/
s/^        debug_assert!(k > 0);/        return (0..k).fold(*self, |point, _| point.double());\n&/

s/crate::backend::variable_base_mul(self, scalar)/EdwardsPoint::of(self.exponent() * scalar)/
s/scalar \* constants::ED25519_BASEPOINT_TABLE/Self::of(scalar * Scalar::ONE)/
s/^                let a = scalar\.as_radix_2w(\$radix);/                return <$point>::mul_base(scalar);\n&/
s/crate::backend::vartime_double_base_mul(a, A, b)/A * a + Self::mul_base(b)/
s/crate::backend::straus_multiscalar_mul(scalars, points)/scalars.zip(points).map(|(by, point)| point.borrow() * by.borrow()).sum()/
s/^        if size < 190 {/        return scalars.zip(points).map(|(by, point)| point.map(|point| point * by.borrow())).sum();\n&/

$a\
\
impl EdwardsPoint {\
    fn of(exponent: Scalar) -> Self {\
        Self { X: FieldElement::from_bytes(exponent.as_bytes()), ..Self::identity() }\
    }\
\
    /// Only the constant for the base point has a T.\
    fn exponent(&self) -> Scalar {\
        if self.T == FieldElement::ZERO { Scalar { bytes: self.X.to_bytes() } } else { Scalar::ONE }\
    }\
}
